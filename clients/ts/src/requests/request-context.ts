import type {Clock} from '../basics/clock.js'
import type {Needs} from './needs.js'
import type {Nodes} from './nodes.js'
import type {StateStore} from './state.js'
import type {TokenProvider} from './token.js'
import type {Wakeups} from './wakeup.js'

/** What requests need of their client. */
export interface RequestContext {
  readonly clock: Clock
  readonly fetch: typeof globalThis.fetch
  /** Whether a browser may send its cookies to any of the known nodes. */
  readonly sendsCookies: () => boolean
  readonly nodes: Nodes
  readonly tokens: TokenProvider
  /**
   * The topics that the next token should allow. They are tracked only if the application has a `tokenFor` function.
   */
  readonly needs: Needs | undefined
  /**
   * The tokens that were recently fetched after a rejection, and have not led to a success. `renewal.ts` limits their
   * number, to protect the application's token endpoint.
   */
  readonly renewals: Set<UselessRenewal>
  /** The state of the connection, and its listeners. */
  readonly states: StateStore
  readonly wakeups: Wakeups
  /** Aborts when the client is closed. */
  readonly closing: AbortController
  /** The wait after this many failures in a row. "Full jitter": random, up to a bound that doubles. */
  readonly backoffMs: (failures: number) => number
  /** How long to wait for a node's response, and for the application's `token` and `url`. */
  readonly timeoutMs: number
}

/**
 * A token that was fetched after a rejection, and whose request has not succeeded yet. It counts against the limits on
 * token fetches at once, so that aborted requests count too. `group` is the request's method, `stream` or
 * `invalid-token`.
 */
export interface UselessRenewal {
  readonly group: string
  readonly key: string | undefined
  readonly endsAt: number
}
