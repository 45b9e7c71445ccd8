import {isNewer, type Place} from './cursor.js'
import {runCallback, type Subscriber} from './subscriber.js'

/** The newest message of each topic that an application has been given. */
export type KnownValues = Map<string, Place>

/**
 * Turns a subscriber into one for the latest values. It skips values that it has had, and reports a deletion for each
 * topic that isn't sent again after a reset. Its ids can't resume a subscription, so `subscriber` gets no cursor.
 */
export function forLatestValues(subscriber: Subscriber, known: KnownValues = new Map()): Subscriber {
  /** The known topics that haven't been sent since the last reset. */
  let unconfirmed = new Set<string>()

  const deleted = (topic: string): void => {
    if (known.delete(topic)) subscriber.deleted(topic)
  }

  return {
    ...subscriber,
    isLatest: true,
    reset: () => (unconfirmed = new Set(known.keys())),
    message(message) {
      const {topic, id, createdAt} = message
      unconfirmed.delete(topic)
      if (!isNewer(message, known.get(topic))) return

      known.set(topic, {id, createdAt})
      subscriber.message(message)
    },
    deleted,
    ready() {
      for (const topic of unconfirmed) runCallback(() => deleted(topic))
      unconfirmed.clear()
      subscriber.ready()
    },
  }
}
