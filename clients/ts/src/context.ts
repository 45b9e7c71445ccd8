import {createBuffering, type Buffering} from './buffering.js'
import {systemClock, type Clock} from './clock.js'
import type {Lingerers} from './linger.js'
import {createNeeds, type Needs} from './needs.js'
import {createNodes, type Nodes} from './nodes.js'
import type {ClientOptions} from './options.js'
import {isCrossOrigin, pageOrigin} from './origin.js'
import type {UselessRenewal} from './renewal.js'
import {withLiveConnections} from './runtime.js'
import type {SendShared} from './sharing.js'
import {createStateStore, type StateStore} from './state.js'
import {createTokenProvider, type TokenProvider} from './token.js'
import type {Schemas} from './topic-map.js'
import {createTurns, type TakeTurn} from './turns.js'
import {createWakeups, type Wakeups} from './wakeup.js'
import {prefersXhr} from './xhr.js'

/** What all parts of a client share. */
export interface Context {
  readonly clock: Clock
  readonly fetch: typeof globalThis.fetch
  readonly credentials: ClientOptions['credentials']
  /** Whether a browser may send its cookies to any of the known nodes. */
  readonly sendsCookies: () => boolean
  /** Whether a connection that opens now uses `XMLHttpRequest` instead of `fetch`. */
  readonly usesXhr: () => boolean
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
  readonly buffering: Buffering
  readonly wakeups: Wakeups
  /** Aborts when the client is closed. */
  readonly closing: AbortController
  /** The wait after this many failures in a row. "Full jitter": random, up to a bound that doubles. */
  readonly backoffMs: (failures: number) => number
  readonly keepAliveMs: number
  /** How long to wait for a node's response, and for the application's `token` and `url`. */
  readonly timeoutMs: number
  /** The user's id, for brokers that require no token. */
  readonly user: string | undefined
  /** Whether to ask for gzip. */
  readonly compress: boolean | undefined
  readonly schemas: Schemas | undefined
  readonly onGap: ClientOptions['onGap']
  readonly takeTurn: TakeTurn
  /** @internal It is unset in a page, where each topic has its own requests. */
  readonly sendShared: SendShared | undefined
  readonly lingerers: Lingerers
}

/** @internal */
export function createContext(
  {
    url,
    token,
    tokenFor,
    clock = systemClock,
    fetch,
    credentials,
    backoffMinMs = 200,
    backoffMaxMs = 15_000,
    keepAliveMs = 15_000,
    answerMs: timeoutMs = 10_000,
    as: user,
    compress,
    transport,
    topics: schemas,
    onGap,
  }: ClientOptions,
  sendShared?: SendShared,
): Context {
  const backoffMs = (failures: number): number => clock.random() * Math.min(backoffMaxMs, backoffMinMs * 2 ** failures)
  const needs = tokenFor && createNeeds(tokenFor)
  const nodes = createNodes(url, clock, backoffMs)
  const tokens = createTokenProvider(needs?.fetch ?? token, clock, timeoutMs, backoffMs)

  const endBackoffs = (): void => {
    nodes.retryAll()
    tokens.retryAt = 0
  }

  const sendsCookies = (): boolean => {
    if (credentials && credentials !== 'same-origin') return credentials === 'include'
    return !!pageOrigin() && !nodes.urls().every(isCrossOrigin)
  }

  // The global `fetch` is looked up for each request, since the application may replace it.
  const send = withLiveConnections(fetch ?? ((input, init) => globalThis.fetch(input, init)), !!fetch)

  return {
    clock,
    fetch: (input, init) => send(input, {...init, ...(credentials && {credentials})}),
    credentials,
    sendsCookies,
    // The application's own `fetch` must get every request, and an `XMLHttpRequest` can't omit cookies.
    usesXhr: () => !fetch && credentials !== 'omit' && prefersXhr(),
    nodes,
    tokens,
    needs,
    renewals: new Set(),
    states: createStateStore(clock),
    buffering: createBuffering(transport),
    wakeups: createWakeups(clock, endBackoffs),
    closing: new AbortController(),
    backoffMs,
    keepAliveMs,
    timeoutMs,
    user,
    compress,
    schemas,
    onGap,
    takeTurn: createTurns(),
    sendShared,
    lingerers: new Map(),
  }
}
