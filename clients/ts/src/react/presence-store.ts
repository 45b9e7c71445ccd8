import type {Client, Member, RefusedError, ReplError} from '../index.js'
import {createListeners} from './listeners.js'
import type {Store} from './use-store.js'

/** What `usePresence` renders. It is immutable, because React compares it by identity. */
export interface PresenceState {
  /** The members, in the order in which they joined. */
  readonly members: readonly Member[]
  readonly isReady: boolean
  /** Why the broker rejected the request for the members. */
  readonly error?: RefusedError
}

const EMPTY: PresenceState = {members: [], isReady: false}

/** The members of one topic. */
export function createPresenceStore(client: Client, topic: string): Store<PresenceState> {
  let view = EMPTY

  const show = (members: ReadonlyMap<string, Member>): void => {
    const inOrder = [...members.values()].sort((one, other) => (one.since < other.since ? -1 : 1))
    view = {members: inOrder, isReady: true}
    listeners.changed()
  }

  const onError = (error: ReplError): void => {
    view = {...EMPTY, error: error as RefusedError}
    listeners.changed()
  }

  const listeners = createListeners(() => client.presence(topic, {onChange: show, onError}))
  return {
    subscribe: listeners.subscribe,
    snapshot: () => view,
    serverSnapshot: () => EMPTY,
    hasData: () => view.isReady,
  }
}
