import {isAfter, type Cursor, type Place} from './cursor.js'
import type {Deletions} from './deletions.js'
import type {ReplError} from './error.js'
import type {Gap, Message} from './message.js'
import type {Selection, StartPosition} from './selection.js'
import type {PresenceSnapshot} from './presence-snapshot.js'
import type {Start} from './start.js'
import type {createStreams} from './streams.js'

/** A subscription, as a {@link Transport} sees it. */
export interface Subscriber {
  /** The topics and presence to receive. */
  readonly selection: Selection
  /** Where the subscription starts. */
  from: StartPosition
  /** Is set for the latest values, whose subscribers share a stream of their own. It ignores `from` and the cursors. */
  readonly createOwnStreams?: typeof createStreams | undefined
  /** The last cursor that this subscriber has received. `shared.cursor` may be newer: see {@link cursorOf}. */
  cursor: Cursor | undefined
  /** Messages up to this cursor are skipped as duplicates. If it is unset, the subscriber is at its stream's cursor. */
  after: Cursor | undefined
  /**
   * The newest message that the client knew when `subscribe` was called. It is set only if the stream's node lagged
   * behind that message, in which case `after` is set to its cursor.
   */
  newest?: Place
  /** The common position of the stream's up-to-date subscribers, while this subscriber is one of them. */
  shared?: Pick<Subscriber, 'cursor' | 'after'> | undefined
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
}

/** The cursor from which another subscription can continue this one. */
export function cursorOf({cursor, shared}: Subscriber): Cursor | undefined {
  return cursor && shared?.cursor && isAfter(shared.cursor, cursor) ? shared.cursor : cursor
}

/** Runs a callback of the application. An exception is reported as uncaught, and affects no other callback. */
export function runCallback(callback: () => void): void {
  try {
    callback()
  } catch (error) {
    report(error)
  }
}

/** Reports an error as uncaught. In Node.js, where that would end the process, the error is only logged. */
export function report(error: unknown): void {
  if (!('onerror' in globalThis)) return console.error(error)
  queueMicrotask(() => {
    throw error
  })
}
