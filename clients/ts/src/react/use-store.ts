import {useEffect, useMemo, useReducer, useRef, useSyncExternalStore} from 'react'

import {contextOf} from '../client/internals.js'
import type {Client} from '../index.js'
import type {TokenChange} from '../requests/token.js'
import type {Listeners} from './listeners.js'

/** A warning is logged after this many restarts in a row, each within `RESTART_MS_MIN` of the previous one. */
const RESTARTS_MAX = 5
const RESTART_MS_MIN = 2_000

/** What a subscription has received, for `useSyncExternalStore`. */
export interface Store<View> extends Pick<Listeners, 'subscribe'> {
  snapshot(): View
  /** The view before anything was received. */
  serverSnapshot(): View
  /** Whether anything was received. */
  hasData(): boolean
}

/**
 * Returns a store's view, and the store. The store is created again when the client, the `topics` or the `options`
 * change, when it has data of the previous user, and when `refreshToken` is called after a rejection.
 */
export function useStore<S extends Store<{readonly error?: unknown}>>(
  client: Client,
  topics: string,
  options: string,
  create: () => S,
): [ReturnType<S['snapshot']>, S] {
  const tokens = contextOf(client)?.tokens
  const [restarts, restart] = useReducer((count: number) => count + 1, 0)
  const store = useMemo(create, [client, topics, options, restarts])

  const userChanges = useRef(tokens?.userChanges)
  useEffect(() => {
    const check = (change?: TokenChange): void => {
      const isNewUser = userChanges.current !== tokens?.userChanges
      userChanges.current = tokens?.userChanges
      const mustRestart = store.snapshot().error ? change === 'refresh' : isNewUser && store.hasData()
      if (mustRestart) restart()
    }

    // The user may have changed while the component was hidden.
    check()
    return tokens?.listen(check)
  }, [tokens, store])

  const last = useRef({topics, at: 0, count: 0})
  useEffect(() => {
    const at = Date.now()
    const isQuickRestart = topics === last.current.topics && at - last.current.at < RESTART_MS_MIN
    const count = isQuickRestart ? last.current.count + 1 : 0
    last.current = {topics, at, count}
    if (count === RESTARTS_MAX) {
      console.warn(`repl: ${topics} keeps starting again: keep the client and \`from\` in useState`)
    }
  }, [client, topics, options])

  return [
    useSyncExternalStore(store.subscribe, store.snapshot, store.serverSnapshot) as ReturnType<S['snapshot']>,
    store,
  ]
}
