import type {RefusedError, ReplError} from '../basics/error.js'
import {isAfter, type Cursor, type Place} from '../protocol/cursor.js'
import type {Gap, Message} from '../protocol/message.js'
import type {PresenceSnapshot} from '../protocol/presence-snapshot.js'
import type {ConnectionState} from '../requests/state.js'
import type {TokenChange} from '../requests/token.js'
import type {Deletions} from './deletions.js'
import type {Selection, StartPosition} from './selection.js'
import type {StreamContext} from './stream-context.js'

/** A subscription, as a {@link Transport} sees it. */
export interface Subscriber {
  /** The topics and presence to receive. */
  readonly selection: Selection
  /** Where the subscription starts. */
  from: StartPosition
  /** Is set for the latest values, whose subscribers have a group of their own. It ignores `from` and the cursors. */
  readonly createOwnGroup?: CreateStreamGroup | undefined
  /** The last cursor that this subscriber has received. `common.cursor` may be newer: see {@link cursorOf}. */
  cursor: Cursor | undefined
  /** Messages up to this cursor are skipped as duplicates. If it is unset, the subscriber is at its stream's cursor. */
  after: Cursor | undefined
  /**
   * The newest message that the client knew when `subscribe` was called. It is set only if the stream's node lagged
   * behind that message, in which case `after` is set to its cursor.
   */
  newest?: Place
  /** The common position of the stream's up-to-date subscribers, while this subscriber is one of them. */
  common?: Pick<Subscriber, 'cursor' | 'after'> | undefined
  /** When `subscribe` was called. It is cleared once the stream has passed that moment. */
  start?: Start | undefined
  /**
   * The `TokenProvider.generation` when `subscribe` was called. A token of this or an earlier generation may lack a
   * permission that was granted just before the call, so its rejection isn't final.
   */
  generation?: number
  /** The deletions that must not be reported: the subscriber already knows them, or they precede its start. */
  deletions?: Deletions
  message(message: Message): void
  /** Messages were missed, and can't be replayed. */
  gap(gap: Gap): void
  /** Receives the watched presence at the start, and after every change. */
  presence(snapshot: PresenceSnapshot): void
  deleted(topic: string): void
  /** For the latest values: all topics are sent again, and those that aren't before `ready` have no value. */
  reset?(): void
  /** A topic's final message was published. Called again after each reconnection. */
  topicEnded(topic: string): void
  /** Called when the subscriber has caught up, and possibly again after a reconnection. */
  ready(): void
  /** Called when the subscription ends, with an error or because the client was closed. */
  end(error?: ReplError): void
  /** If the subscriber's queue is full, returns a promise that settles when it has space again. */
  drained(): Promise<unknown> | undefined
  /** Called before its stream pauses for it in the history, and so can no longer keep its user present. */
  keepUserPresent?(): void
}

/** When a subscription starts. A subscriber keeps this for as long as its stream may still send older messages. */
export interface Start {
  /**
   * How the stream's beginning relates to the call of `subscribe`:
   * - `early`: the stream begins some time before the call.
   * - `exact`: it begins at the call.
   * - `joined`: it was already live with these topics at the call.
   * - `tail`: it begins with the last messages of each topic.
   * - `since`: it begins at or before a fixed `time`, which the application has chosen, or from which a tail continues.
   */
  kind: 'early' | 'exact' | 'joined' | 'tail' | 'since'
  /**
   * For the kind `since`: whether the stream begins before `time`, because it also serves a subscriber that starts
   * earlier. A gap on that stream may then be too old to concern this subscriber.
   */
  beginsEarlier?: boolean
  /**
   * For the kind `since`: `time` rounded down, so that subscribers with nearly the same time can use one stream. A
   * stream that begins between the two times doesn't count as beginning earlier.
   */
  roundedTime?: number
  /** When `subscribe` was called, on the monotonic clock. */
  readonly calledAt: number
  ageMs(): number
  /**
   * Whether `subscribe` was called in an earlier tick or in another tab. An open stream may have delivered messages
   * since then, which the subscriber would miss if it joined that stream.
   */
  isLate?: boolean
  /**
   * The newest message that the client had published or received when `subscribe` was called. Messages up to this one
   * predate the subscription, even if their timestamp is after `time`.
   */
  readonly newest: Place | undefined
  /** How many of the client's publish requests had been acknowledged when `subscribe` was called. */
  readonly publishes: number
  /** A lower bound for the cluster time at which the subscription starts, or 0 while it is unknown. */
  time: number
  /**
   * A first estimate of `time`, extrapolated with the monotonic clock from an earlier stream's response. It errs on the
   * early side, and is 0 if there was no such response.
   */
  readonly estimate: number
  /** How much history from before the call the next request asks for, as long as `time` is unknown. */
  marginMs: number
  /** How many connections have been opened for this start. */
  connections: number
}

/** The streams of a set of subscribers. */
export interface StreamGroup {
  add(subscriber: Subscriber): void
  remove(subscriber: Subscriber): void
  /** Moves every stream to the current token. */
  replace(change: TokenChange): void
  /** Resolves when no stream uses an outdated token, or with an error if the broker refuses the new one. */
  renewed(): Promise<RefusedError | undefined>
  /** Ends all waits. Replaces the connections that have missed a heartbeat or, with `mayBeDead`, all of them. */
  wake(mayBeDead: boolean): void
  /** Closes the streams that are open. Subscribers may be added afterwards. */
  close(): void
}

/**
 * @param onChange Gets the states of the streams.
 * @param onRefusal Gets the subscribers that have lost their stream for good, and whether no other has one.
 */
export type CreateStreamGroup = (
  context: StreamContext,
  onChange: (before: readonly ConnectionState[], now: readonly ConnectionState[]) => void,
  onRefusal: (lost: readonly Subscriber[], error: RefusedError, isLast: boolean) => void,
) => StreamGroup

/** The cursor from which another subscription can continue this one. */
export function cursorOf({cursor, common}: Subscriber): Cursor | undefined {
  return cursor && common?.cursor && isAfter(common.cursor, cursor) ? common.cursor : cursor
}
