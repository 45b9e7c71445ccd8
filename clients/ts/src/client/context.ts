import {systemClock} from '../basics/clock.js'
import {isCrossOrigin, pageOrigin} from '../basics/origin.js'
import {withLiveConnections} from '../basics/runtime.js'
import type {Schemas} from '../protocol/topic-map.js'
import type {Lingerers} from '../publishing/linger.js'
import type {PublishContext, SendCombined} from '../publishing/queue.js'
import {createTopicOrder} from '../publishing/topic-order.js'
import {createNeeds} from '../requests/needs.js'
import {createNodes} from '../requests/nodes.js'
import {createStateStore} from '../requests/state.js'
import {createTokenProvider} from '../requests/token.js'
import {createWakeups} from '../requests/wakeup.js'
import {createBuffering} from '../streams/buffering.js'
import type {StreamContext} from '../streams/stream-context.js'
import {prefersXhr} from '../streams/xhr.js'
import type {ClientOptions} from './options.js'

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
  sendCombined?: SendCombined,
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
    takeSlot: createTopicOrder(),
    sendCombined,
    lingerers: new Map(),
  }
}
