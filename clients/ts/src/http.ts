import type {Clock} from './clock.js'
import type {Context} from './context.js'
import {RefusedError, ReplError, UnavailableError, type UnavailableCode} from './error.js'
import {abortable} from './signal.js'

/** Statuses worth retrying: request timeout, too early, too many requests. */
const RETRYABLE_STATUSES = [408, 425, 429]

/**
 * Quota errors whose status suggests a retry, although that doesn't help: a topic, a policy (topic defaults), a ticket
 * (a short-lived read credential), a revocation or messages have to go first.
 */
const PERMANENT_CODES = /^(topics|policies|revocations|subject-tickets|storage)-full$/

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
}

/** A node's response. */
export interface ApiResponse {
  readonly status: number
  /** The parsed JSON body; `undefined` if it was empty. */
  readonly body: unknown
}

/** Sends a request to one node, once. */
export async function send(
  context: Context,
  url: string,
  token: string | undefined,
  request: Request,
): Promise<ApiResponse> {
  const {fetch, clock, timeoutMs} = context
  const {path, headers, signal} = request
  const abort = new AbortController()
  const stop = (): void => abort.abort()
  const cancel = clock.after(timeoutMs, stop)
  signal?.addEventListener('abort', stop)
  const exchange = async (): Promise<ApiResponse> => {
    const response = await fetch(url + path, {
      ...request,
      headers: {...headers, ...authorization(token)},
      signal: abort.signal,
      // Following a redirect could turn a POST into a GET, whose success means nothing.
      redirect: 'manual',
    })
    if (!response.ok) throw await responseError(response, clock)
    const text = await response.text()
    return {status: response.status, body: text ? JSON.parse(text) : undefined}
  }
  try {
    // A custom `fetch` may ignore the signal.
    return await abortable(abort.signal, exchange())
  } catch (error) {
    if (error instanceof ReplError) throw error
    const code = error instanceof SyntaxError ? 'not-a-broker' : abort.signal.aborted ? 'timeout' : 'unreachable'
    throw unavailable(code, url, error)
  } finally {
    cancel()
    signal?.removeEventListener('abort', stop)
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

/** The error for a response that is not a success. */
export async function responseError(response: Response, clock: Clock): Promise<ReplError> {
  const {status} = response
  // Read the body even if it is not needed: only then can the connection be reused.
  const body = parseProblem(await response.text())
  const isBusy = (status >= 500 || RETRYABLE_STATUSES.includes(status)) && !PERMANENT_CODES.test(body['code'] as string)
  if (!isBusy && (status >= 400 || status === 204)) return new RefusedError(status, body)
  const detail = `${body['detail'] ?? `status ${status}`}`
  return new UnavailableError(isBusy ? 'busy' : 'not-a-broker', detail, undefined, retryAfter(response, clock), status)
}

/** The body as an RFC 9457 problem, or `{}`. */
function parseProblem(text: string): Record<string, unknown> {
  try {
    return Object(JSON.parse(text)) as Record<string, unknown>
  } catch {
    return {}
  }
}

/** `Retry-After` in milliseconds. The header holds seconds or a date. */
function retryAfter({headers}: Response, clock: Clock): number {
  const value = headers.get('Retry-After') ?? ''
  return Number(value) * 1_000 || Math.max(0, Date.parse(value) - clock.date()) || 0
}
