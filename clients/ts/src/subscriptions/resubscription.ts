import {runCallback} from '../basics/callbacks.js'
import type {StateStore} from '../requests/state.js'
import {createRoutes} from '../streams/routes.js'
import {covers, isEmpty} from '../streams/selection.js'
import type {Subscriber} from '../streams/subscriber.js'
import type {Transport} from '../streams/transport.js'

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
 * Prevents duplicate subscriptions after the state `denied`. If a gateway has caused that state, the subscriptions keep
 * retrying, but the page may assume that they have ended, and subscribe again. This wrapper ends an old subscription
 * once new ones in the same tab cover all of its topics.
 */
export function withResubscription(transport: Transport, states: StateStore): Pick<Transport, 'add' | 'remove'> {
  const subscribers = new Set<Subscriber>()
  let lastDenial: StateStore['denial']
  /** The subscriptions that were made since the state last became `denied`. */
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
