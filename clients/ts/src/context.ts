import {createBuffering} from './buffering.js'
import {systemClock} from './clock.js'
import type {Lingerers} from './linger.js'
import {createNeeds} from './needs.js'
import {createNodes} from './nodes.js'
import type {ClientOptions} from './options.js'
import {isCrossOrigin, pageOrigin} from './origin.js'
import type {PublishContext, SendShared} from './queue.js'
import {withLiveConnections} from './runtime.js'
import {createStateStore} from './state.js'
import type {StreamContext} from './stream-context.js'
import {createTokenProvider} from './token.js'
import type {Schemas} from './topic-map.js'
import {createTurns} from './turns.js'
import {createWakeups} from './wakeup.js'
import {prefersXhr} from './xhr.js'

/** What all parts of a client have in common. Each part declares what it needs of it. */
export interface Context extends StreamContext, PublishContext {
  readonly schemas: Schemas | undefined
  readonly onGap: ClientOptions['onGap']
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
