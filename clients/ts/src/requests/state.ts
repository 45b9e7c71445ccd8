import {runCallback} from '../basics/callbacks.js'
import type {Clock} from '../basics/clock.js'
import type {ReplError} from '../basics/error.js'
import {WARN_AFTER_MS} from '../basics/limits.js'
import {isNewer, type Place} from '../protocol/cursor.js'

/** The state of a client's connection. */
export type ConnectionState =
  /** There are no subscriptions, so no stream is open. */
  | {readonly kind: 'idle'}
  /** Connecting to a node; `attempt` counts from 0. */
  | {readonly kind: 'connecting'; readonly attempt: number}
  /** Connected, and receiving past messages. */
  | {readonly kind: 'catching-up'; readonly url: string; readonly transport?: 'polling'}
  /** Connected and up to date: messages arrive as they are published. `transport` is set only while polling. */
  | {readonly kind: 'live'; readonly url: string; readonly transport?: 'polling'}
  /** Disconnected because of `error`; the next attempt follows in `retryMs`. No message is lost meanwhile. */
  | {readonly kind: 'offline'; readonly retryMs: number; readonly error: ReplError}
  /**
   * Access is denied. If all subscriptions were rejected, they have ended with `onError`. If instead a gateway has
   * answered every request with 401 or 403 for 30 seconds, the subscriptions keep retrying. In both cases, you may
   * subscribe again.
   */
  | {
      readonly kind: 'denied'
      readonly error: ReplError
      /** @internal Set if the subscriptions keep trying. */
      readonly isRetrying?: boolean
    }
  /** Closed by `close()`. */
  | {readonly kind: 'closed'}

/** One reading of the cluster's clock. */
export interface TimeSample {
  /** The header `Repl-Time`, in milliseconds since 1970. It is 0 if a gateway hides the header. */
  readonly time: number
  /** When the response arrived, on the monotonic clock. */
  readonly receivedAt: number
  readonly roundTripMs: number
}

/** The state of a client's connection, its listeners, and what the client has learned about the cluster. */
export interface StateStore {
  state: ConnectionState
  /** How far the broker's clock is ahead of this machine's, as far as known. */
  aheadMs: number
  /** Whether a broker has ever answered, so that its address is right. */
  hasMetBroker: boolean
  /** How often the client has tried again after it was offline or denied. */
  retries: number
  /** The 401 or 403 with which a gateway has caused the state `denied`. It is cleared when the client connects. */
  denial?: ReplError | undefined
  /**
   * The newest message that the client has published or received. A subscription that starts `now` skips messages up to
   * this one.
   */
  newest?: Place | undefined
  /** How many of the client's publish requests have been acknowledged. */
  publishes: number
  /** The reading of the cluster's clock from the latest response to a stream request. */
  sample?: TimeSample
  /** Updates `newest`. Call this before the application gets the message, since its handler may subscribe. */
  received(message: Place): void
  set(next: ConnectionState): void
  /** Calls `listener` on every change. Returns a function that removes it. */
  listen(listener: (state: ConnectionState) => void): () => void
  /** Records that something has been failing for `ms`. Without state listeners, a lasting failure logs one warning. */
  failed(ms: number, error: ReplError): void
  /** Logs a warning, unless this client has already logged the same text. */
  warn(text: string): void
}

export function createStateStore(clock: Clock): StateStore {
  const listeners = new Set<(state: ConnectionState) => void>()
  const warnings = new Set<string>()
  let isReported = false
  /** When the stream went offline; `undefined` while it is connected. */
  let offlineAt: number | undefined

  const states: StateStore = {
    state: {kind: 'idle'},
    aheadMs: 0,
    publishes: 0,
    hasMetBroker: false,
    retries: 0,
    set(next) {
      const current = states.state
      const isUnchanged = next === current || (next.kind === 'idle' && current.kind === 'idle')
      if (isUnchanged || current.kind === 'closed') return

      if ('error' in current) states.retries++
      states.state = next
      if ('url' in next) states.denial = undefined
      else if (next.kind === 'denied' && next.isRetrying) states.denial = next.error
      for (const listener of listeners) runCallback(() => listener(next))

      if (next.kind === 'offline') {
        offlineAt ??= clock.now()
        states.failed(clock.now() + next.retryMs - offlineAt, next.error)
      } else if (next.kind !== 'connecting') {
        offlineAt = undefined
      }
    },
    received({id, createdAt}) {
      if (typeof id === 'string' && isNewer({id, createdAt}, states.newest)) states.newest = {id, createdAt}
    },
    listen(listener) {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
    failed(ms, error) {
      if (isReported || listeners.size > 0 || ms < WARN_AFTER_MS) return
      isReported = true
      states.warn(`still trying: ${error.message}`)
    },
    warn(text) {
      if (!warnings.has(text)) console.warn(`repl: ${text}`)
      warnings.add(text)
    },
  }
  return states
}
