import {stopwatch, systemClock} from '../basics/clock.js'
import {ReplError, UnavailableError} from '../basics/error.js'
import {avoidOldConnections, withLiveConnections} from '../basics/runtime.js'
import {onAbort, sleep, throwIfAborted, within} from '../basics/signal.js'

/** A connection counts as dead after three missed heartbeats of `response`. */
export const SILENCE_MS_MAX = 15_000

/** How many attempts in a row may bring no new event. With their backoff, they take about four minutes. */
const FAILURES_MAX = 100

/** A status above 500 may be the application's own answer to the first request, so it gets fewer attempts. */
const FIRST_STATUS_FAILURES_MAX = 3

const BACKOFF_MS_MIN = 500
const BACKOFF_MS_MAX = 5_000

/** How much of an error response an error's message quotes. */
const QUOTED_CHARS_MAX = 1_000

const REJECTED = 'resume-rejected'
const STALLED = 'stalled'

/** The application's route for one run. It sends the requests, and counts their failures. */
export interface Route {
  /** Whether the request names Server-Sent Events in `Accept`, as AG-UI's client does, and the AI SDK's providers don't. */
  readonly asksForEvents: boolean
  /** Sends the caller's request, and repeats it until the route responds. */
  start(): Promise<Response>
  /**
   * Closes the current connection after a failure, and opens a new one with `GET`.
   *
   * @throws {ReplError} The route has rejected the request, or too many attempts have failed.
   */
  resume(lastEventId: string, failure: unknown): Promise<ReadableStream<Uint8Array>>
  /** Resets the count of failures. */
  markProgress(): void
}

/** How the first request is repeated. */
export interface RouteOptions {
  /** How long an attempt waits for a response. Default: no limit, since a slow upload looks like a dead connection. */
  readonly responseMsMax?: number
  /** After how many failures a status above 500 is returned to the caller. */
  readonly statusFailuresMax?: number
  /** How long after its first attempt a request other than `GET` may be repeated. Default: no limit. */
  readonly repeatMsMax?: number
}

/** @param signal Closes the current connection, and prevents further requests. */
export function createRoute(
  request: Request,
  init: RequestInit | undefined,
  signal: AbortSignal,
  {responseMsMax, statusFailuresMax = FIRST_STATUS_FAILURES_MAX, repeatMsMax = Infinity}: RouteOptions,
): Route {
  let connection = new AbortController()
  let failures = 0
  onAbort(signal, (reason) => connection.abort(reason))

  // Deno's option `client` has the application's proxy and certificates, so it is never replaced.
  const globalFetch: typeof fetch = (input, options) => fetch(input, options)
  const send = init && 'client' in init ? globalFetch : withLiveConnections(globalFetch, true)

  const unreachable = (failure: unknown): UnavailableError =>
    new UnavailableError('unreachable', `${request.url}: ${(failure as Error).message}`, failure)

  const backOff = async (failure: unknown): Promise<void> => {
    connection.abort()
    if (failure instanceof ReplError && failure.code === STALLED) avoidOldConnections(new URL(request.url).origin)
    throwIfAborted(signal)
    if (++failures >= FAILURES_MAX) throw unreachable(failure)

    await sleep(systemClock, systemClock.random() * Math.min(BACKOFF_MS_MIN * 2 ** failures, BACKOFF_MS_MAX), signal)
    throwIfAborted(signal)
    connection = new AbortController()
  }

  const get = async (lastEventId: string): Promise<ReadableStream<Uint8Array>> => {
    const headers = new Headers(request.headers)
    headers.delete('Content-Length')
    if (lastEventId) headers.set('Last-Event-ID', lastEventId)

    const options = {credentials: request.credentials, ...init, method: 'GET', body: null, headers}
    const response = await send(request.url, {...options, signal: connection.signal})
    const events = eventsOf(response)
    if (events) return events

    const {status} = response
    const text = `status ${status} ${(await response.text()).slice(0, QUOTED_CHARS_MAX)}`
    throw isTemporary(response) ? new Error(text) : new ReplError(REJECTED, text)
  }

  return {
    asksForEvents: request.headers.get('Accept') === 'text/event-stream',

    async start() {
      const ageMs = stopwatch(systemClock)
      for (;;) {
        try {
          const sent = send(request.clone(), {signal: connection.signal})
          const response = await (responseMsMax ? unlessSilent(sent, responseMsMax) : sent)
          if (!isTemporary(response) || failures >= statusFailuresMax) return response
          throw new Error(`status ${response.status}`)
        } catch (error) {
          await backOff(error)
          if (request.method !== 'GET' && ageMs() > repeatMsMax) throw unreachable(error)
        }
      }
    },
    async resume(lastEventId, failure) {
      for (;;) {
        await backOff(failure)
        try {
          return await unlessSilent(get(lastEventId))
        } catch (error) {
          if (error instanceof ReplError && error.code === REJECTED) throw error
          failure = error
        }
      }
    },
    markProgress() {
      failures = 0
    },
  }
}

/** Returns the body of a response, if it is a stream of Server-Sent Events. */
export function eventsOf({status, headers, body}: Response): ReadableStream<Uint8Array> | undefined {
  const isStream = status === 200 && /^text\/event-stream/i.test(headers.get('Content-Type') ?? '')
  return isStream && body ? body : undefined
}

/** Settles like `promise`, or rejects if the connection stays silent for too long. */
export function unlessSilent<T>(promise: Promise<T>, ms = SILENCE_MS_MAX): Promise<T> {
  return within(systemClock, ms, promise, new UnavailableError(STALLED, 'the connection fell silent'))
}

/** Proxies respond with these statuses while they can't reach the application. */
function isTemporary({status}: Response): boolean {
  return status > 500
}
