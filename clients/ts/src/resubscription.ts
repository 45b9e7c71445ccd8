import {createRoutes} from './routes.js'
import {covers, isEmpty} from './selection.js'
import type {StateStore} from './state.js'
import {runCallback, type Subscriber} from './subscriber.js'
import type {Transport} from './transport.js'

let isInHook = false

/**
 * Runs a React hook's call of `subscribe`. Such subscriptions are exempt from {@link withResubscription}, because a
 * component that mounts never means to replace another component's subscription.
 */
export function asHook<T>(subscribe: () => T): T {
  isInHook = true
  try {
    return subscribe()
  } finally {
    isInHook = false
  }
}

/**
 * A page may take the state `denied` to mean that its subscriptions have ended, and subscribe again. After a gateway's
 * denial they are still trying, so it would handle each message twice. This ends a subscription from before the denial
 * once the page has subscribed to all of its topics again. It sees only the subscriptions of its own tab.
 */
export function withResubscription(transport: Transport, states: StateStore): Pick<Transport, 'add' | 'remove'> {
  const subscribers = new Set<Subscriber>()
  let lastDenial: StateStore['denial']
  /** The subscriptions that were made since the last denial. */
  let sinceDenial = createRoutes()

  const remove = (subscriber: Subscriber): void => {
    subscribers.delete(subscriber)
    sinceDenial.delete(subscriber)
    transport.remove(subscriber)
  }

  const add = (subscriber: Subscriber): void => {
    transport.add(subscriber)
    if (isInHook || isEmpty(subscriber.selection)) return
    subscribers.add(subscriber)

    const {denial} = states
    if (!denial) return
    if (denial !== lastDenial) sinceDenial = createRoutes()
    lastDenial = denial

    const addsNothing = covers(sinceDenial.selection(), subscriber.selection)
    sinceDenial.add(subscriber)
    if (addsNothing) return

    const repeated = sinceDenial.selection()
    for (const old of subscribers) {
      const isReplaced = !sinceDenial.has(old) && covers(repeated, old.selection)
      if (isReplaced) runCallback(() => old.end(denial))
    }
  }

  return {add, remove}
}
