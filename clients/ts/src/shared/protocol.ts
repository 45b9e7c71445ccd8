import {RefusedError, ReplError, UnavailableError, type UnavailableCode} from '../basics/error.js'
import type {ClientOptions} from '../client/options.js'
import type {Cursor} from '../protocol/cursor.js'
import type {ConnectionState} from '../requests/state.js'
import type {Selection, StartPosition} from '../streams/selection.js'

/**
 * Messages from a tab to the hub, which owns the shared stream. A worker's script may be of another release than the
 * tab, so `version` and `mismatch` must keep their meaning. Everything else can change.
 */
export type ToHub =
  /** Connects a tab to the hub. The tab repeats this message every few seconds, to learn whether the hub is alive. */
  | {readonly kind: 'hello'; readonly version: string; readonly options: HubOptions}
  | {
      readonly kind: 'add'
      /** The subscription's id within its tab. */
      readonly at: number
      /** The topics and presence to receive. */
      readonly selection: Selection
      readonly from: StartPosition
      readonly isLatest: boolean
      /** When the tab subscribed. */
      readonly call: RemoteCall | undefined
    }
  | {readonly kind: 'remove'; readonly at: number}
  | {readonly kind: 'answer'; readonly to: number; readonly value?: unknown; readonly error?: string}
  /** The user's rights have changed. Streams continue with this token, or with the cookie if there is none. */
  | {readonly kind: 'refresh'; readonly token: string | undefined}
  /** The tab has woken. Workers get no such events from the browser. */
  | {readonly kind: 'wake'; readonly networkChanged: boolean}
  | {readonly kind: 'bye'}

/** A tab's call of `subscribe`. */
export interface RemoteCall {
  /** When `subscribe` was called, on the hub's monotonic clock. */
  readonly calledAt: number
  /** The newest message that the tab had published or received. */
  readonly acknowledged: Cursor | undefined
  /** When the `acknowledged` message was created. */
  readonly createdAt: string | undefined
}

/** Messages from the hub to a tab. `hub` identifies it, so that messages of a former hub are ignored. */
export type ToTab =
  /**
   * The reply to `hello`. If this hub is new to the tab, the tab then sends all of its subscriptions. `now` is the time
   * on the hub's monotonic clock.
   */
  | {readonly kind: 'welcome'; readonly hub: string; readonly version: string; readonly now: number}
  /** The reply to a `hello` of another version. The hub doesn't serve that tab. */
  | {readonly kind: 'mismatch'; readonly hub: string}
  /** The connection's state. `aheadMs` is how far the broker's clock is ahead. */
  | {readonly kind: 'state'; readonly hub: string; readonly state: Cloneable; readonly aheadMs: number}
  /** Events of subscriptions, in order. */
  | {readonly kind: 'events'; readonly hub: string; readonly events: readonly SubscriptionEvent[]}
  /** The reply to `refresh`, once no stream uses the old token or the new one is rejected. */
  | {readonly kind: 'refreshed'; readonly hub: string; readonly error?: Cloneable | undefined}
  /** Asks a tab to call the application's `url` or token function, since functions can't be sent to the hub. */
  | {
      readonly kind: 'ask'
      readonly hub: string
      readonly id: number
      readonly what: 'url' | 'token'
      readonly reason?: string | undefined
      /** The topics of all tabs, which the tab passes to its `tokenFor` function. */
      readonly selection: Selection
    }

/**
 * An event of one subscription. `seen`: a presence snapshot; `gap`: missed messages; `ended`: a topic's final message
 * was published; `end`: the subscription is closed.
 */
export type SubscriptionEvent = readonly [
  subscriptionId: number,
  what: 'message' | 'seen' | 'gap' | 'deleted' | 'reset' | 'ended' | 'ready' | 'end',
  value?: unknown,
]

/** The client options that can be sent to the hub. Functions can't, so the hub asks a tab to call them. */
export interface HubOptions {
  readonly hasToken: boolean
  /** Whether the tab's tokens come from a function. */
  readonly hasTokenFunction: boolean
  /** Whether the tab's tokens come from `tokenFor`. */
  readonly hasTokenFor: boolean
  /** Whether a broker has ever answered the tab, or one of its former hubs. */
  readonly hasMetBroker: boolean
  /** The user's id, for brokers that require no token. */
  readonly as?: string | undefined
  readonly compress?: boolean | undefined
  readonly credentials?: ClientOptions['credentials']
  readonly transport?: ClientOptions['transport']
  /** Timeouts and backoff bounds. `answerMs` is the response timeout. */
  readonly numbers: Pick<ClientOptions, 'keepAliveMs' | 'answerMs' | 'backoffMinMs' | 'backoffMaxMs'>
}

/** A value that can be cloned. */
type Cloneable = Readonly<Record<string, unknown>>

/** Prepares a state for sending: errors lose their class on the way. */
export function packState(state: ConnectionState): Cloneable {
  return 'error' in state ? {...state, error: packError(state.error)} : state
}

export function unpackState(state: Cloneable): ConnectionState {
  return ('error' in state ? {...state, error: unpackError(state['error'])} : state) as unknown as ConnectionState
}

export function packError(error: ReplError): Cloneable {
  return {...error, message: error.message.slice(error.code.length + 2)}
}

export function unpackError(packed: unknown): ReplError {
  const {code, message, status, problem, retryMs} = packed as {
    code: string
    message: string
    status?: number
    problem?: Record<string, unknown>
    retryMs?: number
  }

  if (problem) return new RefusedError(status as number, problem)
  return retryMs === undefined
    ? new ReplError(code, message)
    : new UnavailableError(code as UnavailableCode, message, undefined, retryMs, status)
}
