import {isAfter, isSameEpoch, type Cursor} from './cursor.js'
import type {Gap} from './message.js'

/** What a client has learned about the cluster's progress. */
export interface Timeline {
  /** The newest message that this client has published or received. It is older than every later subscription. */
  newest?: Cursor | undefined
  /** How many of this client's publish requests have been acknowledged. */
  publishes: number
  /** From the latest response to a stream request. */
  sample?: TimeSample
}

/** One reading of the cluster's clock. */
export interface TimeSample {
  /** The header `Repl-Time`, in milliseconds since 1970. It is 0 for nodes before 0.5.0, which don't send it. */
  readonly time: number
  /** When the response arrived, on the monotonic clock. */
  readonly receivedAt: number
  readonly roundTripMs: number
}

/** Call this before the application gets the message, since its handler may subscribe. */
export function recordMessage(timeline: Timeline, id: unknown): void {
  if (typeof id === 'string' && isAfter(id, timeline.newest ?? '')) timeline.newest = id
}

export function recordGap(timeline: Timeline, gap: Gap): void {
  if (isRollback(gap)) timeline.newest = undefined
}

/** Whether the cluster has gone back within its epoch, as with a restored volume. New messages then reuse cursors. */
export function isRollback({reason, requested, firstAvailable}: Gap): boolean {
  return reason === 'epoch' && isSameEpoch(requested, firstAvailable)
}
