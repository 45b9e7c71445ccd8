// Keeps a server runtime from reusing its connections to a node after a timeout.
//
// A timeout aborts a request, but leaves the runtime's HTTP/2 connection and its idle HTTP/1.1 connections in the pool.
// If a NAT gateway has forgotten them, each retry times out too. Nothing here applies before the first timeout, or
// closes a connection that the application may be using. The state is the process's, because the pools are.

type Fetch = typeof globalThis.fetch

/** Where undici 8, the `fetch` of Node.js 26, keeps the global dispatcher. Earlier versions default to HTTP/1.1. */
const GLOBAL_DISPATCHER = Symbol.for('undici.globalDispatcher.2')

/**
 * How many requests bypass Bun's pool after a timeout. Each opens a connection, so a limit in time could use up the
 * ports of a busy server.
 */
const BUN_UNPOOLED_REQUESTS = 1_000

type Dispatch = (options: {origin?: unknown; path?: string; allowH2?: boolean}, handler: unknown) => boolean

interface Dispatcher {
  compose?(interceptor: (dispatch: Dispatch) => Dispatch): Dispatcher
}

interface Runtimes {
  readonly Bun?: object
  readonly Deno?: {createHttpClient?(options: {http2: boolean}): {close(): void}}
  [GLOBAL_DISPATCHER]?: Dispatcher
}

/** A node whose pooled connections may be dead. */
interface Suspect {
  requestsSinceTimeout: number
  /** In Deno: the pool that replaces the default one. */
  readonly client: {close(): void} | undefined
}

const runtime = globalThis as Runtimes

/** The nodes that have timed out, by URL. The origin of a route of `resumingFetch` counts as a node. */
const suspects = new Map<string, Suspect>()

/** In Node.js: how many requests to those nodes are waiting for a response, by the request's URL. */
const pending = new Map<string, number>()

/** The application's global dispatcher and its wrapper, while requests are pending. */
let interception: {readonly original: Dispatcher; readonly wrapper: Dispatcher} | undefined

/** Records that a request or a stream to the node at `url` has timed out. */
export function avoidOldConnections(url: string): void {
  // Closing a client doesn't end its requests.
  suspects.get(url)?.client?.close()
  suspects.set(url, {requestsSinceTimeout: 0, client: runtime.Deno?.createHttpClient?.({http2: false})})
}

/** Wraps `fetch`, so that it avoids the connections that a node had when it last timed out. */
export function withLiveConnections(fetch: Fetch, isCustom: boolean): Fetch {
  return (input, init) => {
    const target = (input as Partial<Request>).url ?? `${input}`
    const suspect = [...suspects].find(([url]) => target.startsWith(`${url}/`))?.[1]
    if (!suspect) return fetch(input, init)

    if (runtime.Bun) {
      const isPooled = suspect.requestsSinceTimeout++ >= BUN_UNPOOLED_REQUESTS
      return fetch(input, isPooled ? init : {...init, keepalive: false})
    }

    if (suspect.client) {
      // In a custom `fetch`, `{client: own, ...init}` must keep its own client, with its proxy and certificates.
      const enumerable = !isCustom || 'client' in Object(init)
      return fetch(input, Object.defineProperty({...init}, 'client', {value: suspect.client, enumerable}))
    }

    return overHttp1(target, () => fetch(input, init))
  }
}

/**
 * Makes undici send one request over HTTP/1.1, where an abort closes the connection, and idle connections expire in 4 s.
 *
 * It wraps the global dispatcher until the response arrives. The `dispatcher` option would be simpler, but would replace
 * the dispatcher that a wrapper of `fetch` has chosen, and so bypass its proxy.
 */
async function overHttp1(url: string, send: () => Promise<Response>): Promise<Response> {
  const original = runtime[GLOBAL_DISPATCHER]
  if (!original?.compose || !URL.canParse(url)) return send()

  if (original !== interception?.wrapper) {
    interception = {original, wrapper: original.compose(forceHttp1)}
    Reflect.set(runtime, GLOBAL_DISPATCHER, interception.wrapper)
  }

  const {href} = new URL(url)
  pending.set(href, (pending.get(href) ?? 0) + 1)
  try {
    return await send()
  } finally {
    const others = (pending.get(href) as number) - 1
    if (others > 0) pending.set(href, others)
    else pending.delete(href)
    if (pending.size === 0) restoreDispatcher()
  }
}

/** An undici interceptor that changes only the pending requests. */
function forceHttp1(dispatch: Dispatch): Dispatch {
  return (options, handler) => {
    const isPending = pending.has(`${options.origin}${options.path}`)
    return dispatch(isPending ? {...options, allowH2: false} : options, handler)
  }
}

function restoreDispatcher(): void {
  // The application may have set another dispatcher meanwhile.
  if (interception && runtime[GLOBAL_DISPATCHER] === interception.wrapper) {
    Reflect.set(runtime, GLOBAL_DISPATCHER, interception.original)
  }
  interception = undefined
}
