import {ReplError, UnavailableError, type ErrorResponse, type UnavailableCode} from '../basics/error.js'
import {parseJson} from '../basics/json.js'
import {
  ERROR_BYTES_MAX,
  FOREIGN_RETRY_MS_MAX,
  RESPONSE_BYTES_MAX,
  SMALL_REQUEST_CHARS_MAX,
  WAKEUP_TIMEOUT_MS,
} from '../basics/limits.js'
import {avoidOldConnections} from '../basics/runtime.js'
import {abortable, onAbort, throwIfAborted} from '../basics/signal.js'
import {isTemporary} from './policy.js'
import type {RequestContext} from './request-context.js'

/** A request to any node. It may be sent more than once, so it must be idempotent. */
export interface Request {
  readonly path: string
  /** Default `GET`. */
  readonly method?: string
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: string
  /** Aborts the request. It may have taken effect anyway. */
  readonly signal?: AbortSignal | undefined
  /** The retry timeout, in milliseconds. Default 30,000: longer than a cluster needs to elect a leader. */
  readonly patienceMs?: number | undefined
  /**
   * @internal A property that the broker's response body must have, or `''` if the status must be 204. Any other
   * response is taken to come from a proxy.
   */
  readonly expects?: string
  /** @internal The topics that the request reads or publishes to, if its path doesn't name them. */
  readonly topics?: readonly string[]
  /**
   * @internal Called after a failure, such as a timeout, that a large request or response may have caused. Returns the
   * fields to override so that the next attempts transfer less.
   */
  readonly shrink?: (origin: Origin) => Partial<Request>
  /**
   * @internal Set if the body's messages come from separate calls. It is called just before the request fails because
   * of its content, so that the caller can split the batch. `origin` is set if the request may have taken effect.
   */
  readonly onContentRejected?: (origin: Origin | undefined) => void
  /** @internal Set if the content was sent before, as part of a larger request that was then shrunk or split. */
  readonly origin?: Origin | undefined
  /** @internal The user as whom the content was sent before. It is sent as no other. */
  readonly sender?: string | undefined
  /** @internal A failure of the content in another request, which counts as the first attempt of this one. */
  readonly failure?: Failure | undefined
  /** @internal Whether the user has changed since the content was queued. It is checked before each attempt. */
  readonly isOfPreviousUser?: () => boolean
  /** @internal Makes one attempt, if the response is not JSON. */
  readonly send?: typeof send
}

/** @internal An earlier attempt that may have taken effect: how long ago it was sent, and as which user. */
export interface Origin {
  readonly sentMs: () => number
  readonly sender: string | undefined
}

/** A failed attempt. It has no `url` if nothing was sent. */
export interface Failure {
  readonly url: string | undefined
  readonly error: UnavailableError
}

/** A node's response. */
export interface ApiResponse {
  readonly status: number
  /** The parsed JSON body; `undefined` if it was empty. */
  readonly body: unknown
}

/** How one attempt of a request times out. */
interface Timing {
  /** `fetch` doesn't report the progress of an upload, so the first byte of the response may take this much longer. */
  readonly uploadMs?: number
  /** Called with each chunk of the response. */
  readonly onChunk?: () => void
  /** Whether to time out early if the connection may have died in a sleep or a change of network. */
  readonly isRepeatable?: () => boolean
}

/** Sends a request to one node, once. It times out when nothing has arrived for the client's timeout. */
export async function send(
  context: RequestContext,
  url: string,
  token: string | undefined,
  request: Request,
  {uploadMs = 0, onChunk, isRepeatable}: Timing = {},
): Promise<ApiResponse> {
  const {fetch, clock, timeoutMs, states, wakeups} = context
  const {path, headers, body = '', signal, expects} = request
  throwIfAborted(signal)

  const abort = new AbortController()
  const stop = (): void => {
    stopWatching()
    abort.abort()
  }
  let cancelTimeout = clock.after(timeoutMs + uploadMs, stop)
  const restartTimeout = (ms: number): void => {
    cancelTimeout()
    cancelTimeout = clock.after(ms, stop)
  }

  const stopListening = onAbort(signal, stop)
  const stopWatching = wakeups.listen((reason) => {
    if (reason !== 'resumed' && isRepeatable?.()) restartTimeout(WAKEUP_TIMEOUT_MS)
  })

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

    const text = await readBody(response, RESPONSE_BYTES_MAX, () => {
      throwIfAborted(abort.signal)
      restartTimeout(timeoutMs)
      onChunk?.()
    })
    const json = parseJson(text)
    if (!isExpected(expects, status, text, json)) throw foreign(url, status)

    if (expects) states.hasMetBroker = true
    if (expects === 'seq') states.publishes++
    if (expects === 'seq' || expects === 'messages') {
      // The body is one acknowledgement, or has a list of acknowledgements or messages.
      const candidates = [json, Object(json).messages].flat()
      for (const candidate of candidates) states.received(Object(candidate))
    }
    return {status, body: json}
  }

  try {
    // A custom `fetch` may ignore the signal.
    return await abortable(abort.signal, exchange())
  } catch (error) {
    throwIfAborted(signal)
    if (error instanceof ReplError) throw error
    if (abort.signal.aborted) avoidOldConnections(url)
    throw abort.signal.aborted ? unavailable('timeout', url, 'no response') : unavailable('unreachable', url, error)
  } finally {
    cancelTimeout()
    stopListening()
    stopWatching()
  }
}

/** Whether a successful response looks like the broker's. See {@link Request.expects}. */
function isExpected(expects: string | undefined, status: number, text: string | undefined, json: unknown): boolean {
  if (expects === '') return status === 204
  if (!expects) return text === '' || json !== undefined

  // The response to a batch has `seq` inside its `messages` array. Check the first item, because some gateways add an
  // empty `messages` array to their own responses.
  const evidence = (expects === 'seq' && Object(json).messages?.[0]) || json
  return expects in Object(evidence)
}

/** The error for a request or stream that `url` did not respond to. In Node.js, the reason is in the error's `cause`. */
export function unavailable(code: UnavailableCode, url: string, error: unknown): UnavailableError {
  const reason = (error as {cause?: {code?: string}} | undefined)?.cause?.code ?? error
  return new UnavailableError(code, `${url}: ${reason}`, error)
}

export function authorization(token: string | undefined): Record<string, string> {
  return token ? {Authorization: `Bearer ${token}`} : {}
}

/** Turns an error response into an error, which the retry policy then judges. `sent` is the request's path and body. */
export async function responseError(
  {clock, states}: RequestContext,
  url: string,
  response: Response,
  sent: string,
): Promise<UnavailableError> {
  const {status} = response
  const body = Object(parseJson(await readBody(response, ERROR_BYTES_MAX))) as Record<string, unknown>
  const {type, code} = body

  const isBroker = `${type}`.startsWith('urn:repl:problem:')
  states.hasMetBroker ||= isBroker

  const askedMs = parseRetryAfter(response.headers.get('Retry-After') ?? '', clock.date())
  const retryMs = isBroker ? askedMs : Math.min(askedMs, FOREIGN_RETRY_MS_MAX)

  const problem = isBroker ? body : {code, detail: foreignDetail(url, status)}
  return statusError(status, {isBroker, problem, isLarge: sent.length > SMALL_REQUEST_CHARS_MAX}, retryMs)
}

/** Converts a number of seconds, or a date, to a delay in milliseconds. Any other text gives 0. */
function parseRetryAfter(text: string, now: number): number {
  const seconds = Number(text)
  if (seconds) return seconds * 1_000

  const date = Date.parse(text)
  return date > now ? date - now : 0
}

/** @internal */
export function statusError(status: number, response: ErrorResponse, retryMs: number): UnavailableError {
  const code = isTemporary(status) ? 'busy' : 'not-a-broker'
  const error = new UnavailableError(code, `${response.problem['detail'] ?? status}`, undefined, retryMs, status)
  error.response = response
  return error
}

/** The error for a success that is not the broker's, such as the page of a captive portal. */
export function foreign(url: string, status: number): UnavailableError {
  return new UnavailableError('not-a-broker', foreignDetail(url, status), undefined, 0, status)
}

/** Describes a proxy's response. The body is left out, because an error page may repeat the request's token. */
function foreignDetail(url: string, status: number): string {
  return `${url}: status ${status}, not from a broker`
}

/** Stops reading, and returns `undefined`, as soon as the body can't be the broker's: it is too long, or not JSON. */
async function readBody(response: Response, bytesMax: number, onChunk?: () => void): Promise<string | undefined> {
  // React Native's `fetch` has no streams, and those of node-fetch have no reader.
  const reader = response.body?.getReader?.()
  if (!reader) return response.text()

  const decoder = new TextDecoder()
  let text = ''
  for (;;) {
    const {done, value} = await reader.read()
    if (done) return text

    const isFirst = !text
    text += decoder.decode(value, {stream: true})
    bytesMax -= value.length

    const isNotJson = isFirst && /^\s*[^\s{[]/.test(text)
    if (bytesMax < 0 || isNotJson) {
      reader.cancel().catch(() => {})
      return undefined
    }
    onChunk?.()
  }
}
