import {isAfter, type Cursor} from '../protocol/cursor.js'
import {cursorOf, type Subscriber} from './subscriber.js'

/**
 * The subscribers of a stream, and how far each has got. Subscribers that are up to date are *settled*: they use one
 * common position, so a reconnect updates one object instead of each subscriber.
 */
export interface Positions {
  /** Everything up to here has been dispatched. */
  cursor: Cursor | undefined
  readonly all: ReadonlySet<Subscriber>
  /** The subscribers whose position is tracked individually, because they are catching up or differ from the rest. */
  readonly unsettled: ReadonlySet<Subscriber>
  add(subscriber: Subscriber): void
  /** Removes a subscriber. It keeps a copy of its position, from which it can resume on another stream. */
  delete(subscriber: Subscriber): void
  /** Copies the common position into a subscriber, and tracks that subscriber individually from now on. */
  unsettle(subscriber: Subscriber): void
  /** Lets a subscriber use the common position, if its own is the same. `id` is the stream's current cursor. */
  settle(subscriber: Subscriber, id: Cursor): void
  /** Records an event's arrival. Returns `false` if it is a duplicate for the subscribers with the common position. */
  reach(id: Cursor): boolean
  /** Advances the common cursor, which the application reads as `subscription.cursor`. */
  pass(id: Cursor): void
  /** The cursors from which the subscribers have to resume. */
  cursors(): (Cursor | undefined)[]
  /** Moves the stream to the start of a new connection. Each subscriber keeps its position. */
  restart(cursor: Cursor | undefined): void
}

export function createPositions(): Positions {
  const all = new Set<Subscriber>()
  const unsettled = new Set<Subscriber>()
  const common: Pick<Subscriber, 'cursor' | 'after'> = {cursor: undefined, after: undefined}

  /** Every position in use: the one that up-to-date subscribers share, and the individual ones of the rest. */
  const distinct = (): (typeof common)[] => (all.size > unsettled.size ? [common, ...unsettled] : [...unsettled])

  const positions: Positions = {
    cursor: undefined,
    all,
    unsettled,
    add(subscriber) {
      all.add(subscriber)
      unsettled.add(subscriber)
    },
    delete(subscriber) {
      positions.unsettle(subscriber)
      all.delete(subscriber)
      unsettled.delete(subscriber)
    },
    unsettle(subscriber) {
      if (subscriber.common !== common) return

      subscriber.cursor = cursorOf(subscriber)
      subscriber.after = common.after
      subscriber.common = undefined
      unsettled.add(subscriber)
    },
    settle(subscriber, id) {
      if ((subscriber.after ?? id) !== (common.after ?? id)) return

      subscriber.after = undefined
      subscriber.common = common
      unsettled.delete(subscriber)
    },
    reach(id) {
      if (common.after && isAfter(id, common.after)) common.after = undefined
      return !common.after
    },
    pass(id) {
      common.cursor = common.after ?? id
    },
    cursors: () => distinct().map(({after}) => after ?? positions.cursor),
    restart(cursor) {
      for (const position of distinct()) position.after ??= positions.cursor
      positions.cursor = cursor
    },
  }
  return positions
}
