import {EXCESS_CHARS_MAX, UNREAD_MAX} from '../basics/limits.js'
import type {Cursor} from '../protocol/cursor.js'
import type {Message} from '../protocol/message.js'
import {cursorOf, type Subscriber} from '../streams/subscriber.js'
import type {Transport} from '../streams/transport.js'

/**
 * Bounds the memory of a slow `for await` loop whose stream can't wait for it. When too much is unread, the subscriber
 * leaves its stream. It subscribes again at its cursor once the loop has room.
 *
 * Meanwhile, a placeholder subscribes to the same topics, and discards their messages. That keeps the user present, and
 * spares the other subscriptions a new stream.
 */
export interface Suspension {
  /** Records that the subscriber has queued a message for the loop. */
  queued(message: Message): void
  /** Records that the loop has taken a message. */
  taken(): void
  /** Subscribes with a placeholder until the subscriber is up to date. */
  addPlaceholder(): void
  /** Records that the subscriber is up to date. */
  caughtUp(): void
  /** Records that the subscription has ended. */
  close(): void
}

export function createSuspension(transport: Pick<Transport, 'add' | 'remove'>, subscriber: Subscriber): Suspension {
  let unread = 0
  /** The sizes of the unread messages beyond the first {@link UNREAD_MAX}. Measuring all would slow down every loop. */
  const excessSizes: number[] = []
  let excessChars = 0
  let isSuspended = false
  let placeholder: Subscriber | undefined

  const addPlaceholder = (): void => {
    if (placeholder) return
    placeholder = placeholderFor(subscriber)
    transport.add(placeholder)
  }

  const suspend = (): void => {
    isSuspended = true
    // The placeholder comes first, since a transport without subscribers drops its token and its streams.
    addPlaceholder()
    transport.remove(subscriber)
  }

  const resume = (): void => {
    isSuspended = false
    const after = cursorOf(subscriber) as Cursor
    subscriber.from = {after}
    subscriber.after = after
    subscriber.start = undefined
    transport.add(subscriber)
  }

  const removePlaceholder = (): void => {
    if (placeholder) transport.remove(placeholder)
    placeholder = undefined
  }

  return {
    queued(message) {
      unread++
      if (unread <= UNREAD_MAX) return

      const {length} = JSON.stringify(message)
      excessSizes.push(length)
      excessChars += length
      if (excessChars > EXCESS_CHARS_MAX) suspend()
    },
    taken() {
      unread--
      excessChars -= excessSizes.shift() ?? 0
      if (isSuspended && unread < UNREAD_MAX) resume()
    },
    addPlaceholder,
    caughtUp: removePlaceholder,
    close() {
      isSuspended = false
      removePlaceholder()
    },
  }
}

/** A subscriber that ignores all events. If it is rejected, or the client is closed, the original ends too. */
function placeholderFor({selection, end}: Subscriber): Subscriber {
  const ignore = (): undefined => undefined
  return {
    selection,
    from: 'now',
    cursor: undefined,
    after: undefined,
    message: ignore,
    gap: ignore,
    presence: ignore,
    deleted: ignore,
    topicEnded: ignore,
    ready: ignore,
    drained: ignore,
    end,
  }
}
