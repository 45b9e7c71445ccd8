import {isAfter, type Cursor} from './cursor.js'
import {cursorOf, type Subscriber} from './subscriber.js'

/**
 * The subscribers of a stream, and how far each has got. Those that are up to date are *settled*: they share one
 * position, so that a new connection doesn't have to visit them.
 */
export interface Positions {
  /** Everything up to here has been dispatched. */
  cursor: Cursor | undefined
  readonly all: ReadonlySet<Subscriber>
  /** The subscribers that wait for `repl.ready`, or have a position of their own. */
  readonly unsettled: ReadonlySet<Subscriber>
  add(subscriber: Subscriber): void
  /** Removes a subscriber, which takes its position with it. */
  delete(subscriber: Subscriber): void
  /** Gives a subscriber a position of its own. */
  unsettle(subscriber: Subscriber): void
  /** Settles a subscriber when the stream is at `id`, unless its position differs from that of the settled ones. */
  settle(subscriber: Subscriber, id: Cursor): void
  /** Moves the settled subscribers to an event. Returns `false` if an earlier connection has brought them that far. */
  reach(id: Cursor): boolean
  /** Moves the cursor that the settled subscribers show to the application. */
  pass(id: Cursor): void
  /** The cursors from which the subscribers have to resume. */
  cursors(): (Cursor | undefined)[]
  /** Moves the stream to the start of a new connection. Each subscriber keeps its position. */
  restart(cursor: Cursor | undefined): void
}

export function createPositions(): Positions {
  const all = new Set<Subscriber>()
  const unsettled = new Set<Subscriber>()
  const shared: Pick<Subscriber, 'cursor' | 'after'> = {cursor: undefined, after: undefined}

  /** The position of the settled subscribers, if there are any, and those of all others. */
  const distinct = (): (typeof shared)[] => (all.size > unsettled.size ? [shared, ...unsettled] : [...unsettled])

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
      if (subscriber.shared !== shared) return

      subscriber.cursor = cursorOf(subscriber)
      subscriber.after = shared.after
      subscriber.shared = undefined
      unsettled.add(subscriber)
    },
    settle(subscriber, id) {
      if ((subscriber.after ?? id) !== (shared.after ?? id)) return

      subscriber.after = undefined
      subscriber.shared = shared
      unsettled.delete(subscriber)
    },
    reach(id) {
      if (shared.after && isAfter(id, shared.after)) shared.after = undefined
      return !shared.after
    },
    pass(id) {
      shared.cursor = shared.after ?? id
    },
    cursors: () => distinct().map(({after}) => after ?? positions.cursor),
    restart(cursor) {
      for (const position of distinct()) position.after ??= positions.cursor
      positions.cursor = cursor
    },
  }
  return positions
}
