import {isAfter, type Cursor, type Place} from './cursor.js'
import type {Deletions} from './deletions.js'
import type {ReplError} from './error.js'
import type {Gap, Message} from './message.js'
import type {Selection, StartPosition} from './selection.js'
import type {PresenceSnapshot} from './presence-snapshot.js'
import type {Start} from './start.js'

/** A subscription, as a {@link Transport} sees it. */
export interface Subscriber {
  /** The topics and presence to receive. */
  readonly selection: Selection
  /** Where it starts. */
  from: StartPosition
  /** The last cursor it has received by itself. See {@link cursorOf}. */
  cursor: Cursor | undefined
  /** It resumes after this cursor: everything up to here has been delivered. If unset, its stream's cursor applies. */
  after: Cursor | undefined
  /** A message from before its call that its node didn't have yet, so that `after` was moved ahead to it. */
  newest?: Place
  /** Set while it shares its position with the other subscribers that are up to date. */
  shared?: Pick<Subscriber, 'cursor' | 'after'> | undefined
  /** Set until its stream has passed the call of `subscribe`. */
  start?: Start | undefined
  /** The generation of the client's token when it began. Only a later token is known to have all of its permissions. */
  generation?: number
  /** The deletions that it was told of, or that are older than it. */
  deletions?: Deletions
  message(message: Message): void
  /** Messages were missed, and can't be replayed. */
  gap(gap: Gap): void
  /** Receives the presence that it watches: at the start, and after every change. */
  presence(snapshot: PresenceSnapshot): void
  deleted(topic: string): void
  /** A topic's final message was published. Called again after each reconnection. */
  topicEnded(topic: string): void
  /** It is up to date. May be called again after a reconnection. */
  ready(): void
  /** It has ended, with an error or because the client was closed. */
  end(error?: ReplError): void
  /** A promise that settles when it can take more messages, if it can't now. */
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

/** Reports an error as uncaught, but only on the console in Node.js: there it would end the process. */
export function report(error: unknown): void {
  if (!('onerror' in globalThis)) return console.error(error)
  queueMicrotask(() => {
    throw error
  })
}
