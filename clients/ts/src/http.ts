import type {Context} from './context.js'
import {RefusedError, ReplError, UnavailableError, type UnavailableCode} from './error.js'
import {abortable, onAbort, throwIfAborted} from './signal.js'

/** Statuses worth retrying: request timeout, too early, too many requests. */
const RETRYABLE_STATUSES = [408, 425, 429]

/**
 * Quota errors whose status suggests a retry, although that doesn't help: a topic, a policy (topic defaults), a ticket
 * (a short-lived read credential), a revocation or messages have to go first.
 */
const PERMANENT_CODES = /^(topics|policies|revocations|subject-tickets|storage)-full$/

/** A proxy or gateway that finds a request of this length too large has another problem. */
const SMALL_REQUEST_CHARS_MAX = 1_024

/** How far a proxy's `Retry-After` counts. A maintenance page may ask for an hour, and be gone in a minute. */
const FOREIGN_RETRY_MS_MAX = 15_000

/** A request to any node. It may be sent more than once, so it must be idempotent. */
export interface Request {
  readonly path: string
  /** Default `GET`. */
  readonly method?: string
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: string
  /** Aborts the request. It may have taken effect anyway. */
  readonly signal?: AbortSignal | undefined
  /** How long to retry, in milliseconds. Default 30,000: longer than a cluster needs to elect a leader. */
  readonly patienceMs?: number | undefined
  /** @internal A member that the broker's response has, or `''` if its status is 204. Any other is not the broker's. */
  readonly expects?: string
  /** @internal Called after a failure that the size may have caused. Returns what changes for the next attempts. */
  readonly shrink?: (origin: Origin) => Partial<Request>
  /** @internal Set if this is the rest of a request that has shrunk. */
  readonly origin?: Origin | undefined
}

/** @internal For how long, and in whose name, a request may have taken effect. */
export type Origin = readonly [sentMs: () => number, sender: string | undefined]

/** A node's response. */
export interface ApiResponse {
  readonly status: number
  /** The parsed JSON body; `undefined` if it was empty. */
  readonly body: unknown
}

/**
 * Sends a request to one node, once. It times out when nothing has arrived for the client's timeout. `fetch` doesn't tell
 * how an upload gets on, so the first byte may take `uploadMs` longer.
 */
export async function send(
  context: Context,
  url: string,
  token: string | undefined,
  request: Request,
  uploadMs = 0,
  onChunk?: () => void,
): Promise<ApiResponse> {
  const {fetch, clock, timeoutMs, states} = context
  const {path, headers, body = '', signal, expects} = request
  const abort = new AbortController()
  const stop = (): void => abort.abort()
  let cancel = clock.after(timeoutMs + uploadMs, stop)
  const stopListening = onAbort(signal, stop)
  const exchange = async (): Promise<ApiResponse> => {
    const response = await fetch(url + path, {
      ...request,
      headers: {...headers, ...authorization(token)},
      signal: abort.signal,
      // Following a redirect could turn a POST into a GET, whose success means nothing.
      redirect: 'manual',
    })
    const {ok, status} = response
    if (!ok) throw await responseError(context, url, response, path + body)
    const text = await readText(response, () => {
      throwIfAborted(abort.signal)
      cancel()
      cancel = clock.after(timeoutMs, stop)
      onChunk?.()
    })
    const json = parseJson(text)
    // A batch has the acknowledgement of each line. Some gateways put an empty `messages` into every response.
    const evidence = (expects === 'seq' && Object(json).messages?.[0]) || json
    if (expects ? !(expects in Object(evidence)) : expects === '' ? status !== 204 : text && json === undefined)
      throw foreign(url, status)
    if (expects) states.hasMetBroker = true
    return {status, body: json}
  }
  try {
    // A custom `fetch` may ignore the signal.
    return await abortable(abort.signal, exchange())
  } catch (error) {
    throwIfAborted(signal)
    if (error instanceof ReplError) throw error
    throw abort.signal.aborted ? unavailable('timeout', url, 'no response') : unavailable('unreachable', url, error)
  } finally {
    cancel()
    stopListening()
  }
}

/** The error for a request or stream that `url` did not respond to. Node.js says why only in the cause. */
export function unavailable(code: UnavailableCode, url: string, error: unknown): UnavailableError {
  const reason = (error as {cause?: {code?: string}} | undefined)?.cause?.code ?? error
  return new UnavailableError(code, `${url}: ${reason}`, error)
}

export function authorization(token: string | undefined): Record<string, string> {
  return token ? {Authorization: `Bearer ${token}`} : {}
}

/**
 * The error for a response that is not a success, to a request with this path and body. Only a problem document makes it
 * the broker's verdict. Anybody else's refusal counts until the client has met a broker: the address may be wrong.
 */
export async function responseError(
  {clock, states}: Context,
  url: string,
  response: Response,
  sent: string,
): Promise<ReplError> {
  const {status, headers} = response
  // Read the body even if it is not needed: only then can the connection be reused.
  const body = Object(parseJson(await response.text())) as Record<string, unknown>
  const isOwn = /^urn:repl:problem:/.test(body['type'] as string)
  states.hasMetBroker ||= isOwn
  const detail = isOwn ? `${body['detail']}` : foreignDetail(url, status)
  const isBusy = (status >= 500 || RETRYABLE_STATUSES.includes(status)) && !PERMANENT_CODES.test(body['code'] as string)
  const isTooLarge = (status === 413 || status === 414) && sent.length > SMALL_REQUEST_CHARS_MAX
  if (!isBusy && (status >= 400 || status === 204) && (isOwn || isTooLarge || !states.hasMetBroker))
    return new RefusedError(status, isOwn ? body : {code: body['code'], detail})
  // Seconds, or a date.
  const value = headers.get('Retry-After') ?? ''
  const askedMs = Number(value) * 1_000 || Math.max(0, Date.parse(value) - clock.date()) || 0
  const retryMs = isOwn ? askedMs : Math.min(askedMs, FOREIGN_RETRY_MS_MAX)
  return new UnavailableError(isBusy ? 'busy' : 'not-a-broker', detail, undefined, retryMs, status)
}

/** The error for a success that is not the broker's, such as the page of a captive portal. */
export function foreign(url: string, status: number): UnavailableError {
  return new UnavailableError('not-a-broker', foreignDetail(url, status), undefined, 0, status)
}

/** It doesn't quote the body: an error page may repeat the request, with its token. */
function foreignDetail(url: string, status: number): string {
  return `${url}: status ${status}, not from a broker`
}

async function readText(response: Response, onChunk: () => void): Promise<string> {
  // React Native's `fetch` has no streams, and those of node-fetch have no reader.
  const reader = response.body?.getReader?.()
  if (!reader) return response.text()
  const decoder = new TextDecoder()
  for (let text = ''; ; onChunk()) {
    const {done, value} = await reader.read()
    if (done) return text
    text += decoder.decode(value, {stream: true})
  }
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
