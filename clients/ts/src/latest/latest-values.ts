import {runCallback} from '../basics/callbacks.js'
import type {Clock} from '../basics/clock.js'
import {LATE_MS} from '../basics/limits.js'
import {isNewer, type Place} from '../protocol/cursor.js'
import type {Gap, Message} from '../protocol/message.js'
import type {Subscriber} from '../streams/subscriber.js'
import {createLatestStream} from './latest-stream.js'

/** The newest message of each topic that an application has been given. */
export type KnownValues = Map<string, Place>

/** The type of {@link latest}. */
export type Latest = true

/** `true`, so that the option `{latest: true}` can be written as `{latest}`. */
export const latest: Latest = true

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
    createOwnGroup: createLatestStream,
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

/** Creates a function that lets a slow loop skip to the newest message of each topic. The topics keep their order. */
export function createSkipping(clock: Clock): (queue: (Message | Gap)[]) => (Message | Gap)[] {
  /** Since when the queue has been neither empty nor reduced to the newest messages. */
  let queuedAt = 0

  return (queue) => {
    if (queue.length > 0 && clock.now() - queuedAt < LATE_MS) return queue

    queuedAt = clock.now()
    // A gap is its own key, so every gap stays.
    const newest = new Map<string | Gap, Message | Gap>()
    for (const item of queue) newest.set('topic' in item ? item.topic : item, item)
    return [...newest.values()]
  }
}
