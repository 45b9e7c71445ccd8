import {stopwatch} from '../basics/clock.js'
import {ReplError, UnavailableError} from '../basics/error.js'
import {DATE_ERROR_MS, KEEP_ALIVES_MISSED_MAX, PROMPT_MS_MAX} from '../basics/limits.js'
import {avoidOldConnections, withRoomForStream} from '../basics/runtime.js'
import {abortable} from '../basics/signal.js'
import {createParser, type StreamEvent} from '../protocol/parser.js'
import {send, authorization, foreign, responseError, unavailable} from '../requests/http.js'
import type {TimeSample} from '../requests/state.js'
import type {StreamContext} from './stream-context.js'
import {fetchWithXhr} from './xhr.js'

/** The message of the error `buffered`. React Native's own `fetch` returns a response only when it is complete. */
const BUFFERED = 'a proxy buffers the stream, or `fetch` does: in React Native, pass expo/fetch'

/** Receives the events of a connection. */
export interface ConnectionSink {
  /** Called before the first event. Returns a promise if the events have to wait until it settles. */
  response?(sample: TimeSample): Promise<unknown> | undefined
  /** Handles an event. For a message, it may return `createdAt`, from which the caller detects a buffering proxy. */
  event(event: StreamEvent): unknown
  /** Called after the events of each chunk. Returns a promise if the reader has to pause until it settles. */
  drained?(): Promise<unknown> | undefined
  /**
   * Called when the response is cut short to bound its memory. The connection closes after the remaining events. Until
   * then, it keeps a stream to the returned path open in its place, and discards that stream's events.
   */
  truncated?(): string | undefined
}

/** One HTTP stream from one node, until it breaks. */
export interface Connection {
  /** Time since the last byte arrived. */
  idleMs(): number
  close(): void
  /**
   * Resolves after `close`, or a truncation. Rejects with an `UnavailableError` if the stream fails to open, breaks or is
   * ended by the node. The retry policy decides whether that failure is final.
   */
  readonly ended: Promise<void>
}

/**
 * Opens a stream or sends a poll, and passes its events to the sink.
 *
 * @param cursor Where the previous poll has ended. It is sent as a header, because browsers cache a CORS preflight by
 * its URL.
 */
export function connect(
  context: StreamContext,
  url: string,
  path: string,
  token: string | undefined,
  sink: ConnectionSink,
  cursor?: string,
): Connection {
  const {clock, fetch, timeoutMs, keepAliveMs} = context
  /** Aborts the current request: first the stream, and later the probe of `diagnoseSilence`. */
  let abort = new AbortController()
  const {signal} = abort
  const close = (): void => abort.abort()

  let lastReadAt = clock.now()
  const elapsedMs = stopwatch(clock)
  let retryMs = 0
  let hasReceived = false
  let isPaused = false
  let isSilent = false
  let isTruncated = false
  let cancelIdleTimer: () => void

  const idleMs = (): number => (isPaused ? 0 : clock.now() - lastReadAt)

  /** Closes the stream after too long a silence. */
  const checkIdle = (): void => {
    const leftMs = (hasReceived ? KEEP_ALIVES_MISSED_MAX * keepAliveMs : timeoutMs) - idleMs()
    isSilent = leftMs <= 0
    if (isSilent) close()
    else cancelIdleTimer = clock.after(leftMs, checkIdle)
  }

  const run = async (): Promise<void> => {
    checkIdle()
    try {
      // A custom `fetch` may ignore the signal.
      await withRoomForStream(context.states.warn, (init) => abortable(signal, open(init)))
    } catch (caught) {
      let error: ReplError
      if (isSilent) error = await diagnoseSilence()
      else if (caught instanceof ReplError) error = caught
      else error = unavailable('unreachable', url, caught)

      if (abort.signal.aborted) return
      // Without a `Retry-After` header, the stream's last `retry:` field sets the delay.
      if (error instanceof UnavailableError && !error.retryMs) Object.assign(error, {retryMs})
      throw error
    } finally {
      cancelIdleTimer()
      close()
    }
  }

  const onTruncated = (): void => {
    isTruncated = true
    const substitute = sink.truncated?.()
    if (!substitute) return

    // It doesn't matter that `fetch` delays events which nobody reads.
    fetch(url + substitute, {headers: authorization(token), cache: 'no-store', signal})
      .then(({body}) => body?.pipeTo(new WritableStream()))
      .catch(() => {})
  }

  const open = async (init: object | undefined): Promise<void> => {
    const headers = {Accept: 'text/event-stream', ...authorization(token), ...(cursor && {'Last-Event-ID': cursor})}
    // The path already has a query string, so `&` is safe.
    if (context.compress) path += '&compress=gzip'
    const response = await (context.usesXhr()
      ? fetchWithXhr(url + path, {headers, signal, withCredentials: context.credentials === 'include'}, onTruncated)
      : fetch(url + path, {...init, headers, cache: 'no-store', signal}))

    if (response.status !== 200) throw await responseError(context, url, response, path)
    if (!response.headers.get('Content-Type')?.startsWith('text/event-stream')) {
      throw foreign(url, 200)
    }
    if (!response.body) throw new UnavailableError('buffered', BUFFERED)

    // Read the broker's clock from the headers, except in follow-up polls, which have a `cursor`. A proxy may hold back
    // their headers for as long as the poll waits, so the time would be stale.
    if (!cursor) {
      const time = Date.parse(`${response.headers.get('Repl-Time')}`) || 0
      const pause = sink.response?.({time, receivedAt: clock.now(), roundTripMs: elapsedMs()})
      const date = Date.parse(`${response.headers.get('Date')}`)
      context.states.aheadMs = Number.isNaN(date) ? 0 : date + DATE_ERROR_MS - clock.date()
      if (pause) await pause
    }

    await read(response.body.getReader())
    if (!isTruncated) throw new UnavailableError('ended', 'the node ended the stream')
  }

  const read = async (reader: ReadableStreamDefaultReader<Uint8Array>): Promise<void> => {
    const parseChunk = createParser({event: sink.event, retry: (ms) => (retryMs = ms)})
    // On an abort, cancelling the reader frees the connection and ends the loop below.
    abortable(signal, reader.closed).catch(() => reader.cancel().catch(() => {}))

    for (;;) {
      const {done, value} = await reader.read()
      if (done || signal.aborted) return

      lastReadAt = clock.now()
      if (!hasReceived) {
        hasReceived = true
        cancelIdleTimer()
        checkIdle()
      }
      parseChunk(value)

      // Back-pressure: while this waits, buffers fill up and the broker stops sending.
      isPaused = true
      await sink.drained?.()
      isPaused = false
      lastReadAt = clock.now()
    }
  }

  /** Finds out why the stream is silent. */
  const diagnoseSilence = async (): Promise<UnavailableError> => {
    avoidOldConnections(url)
    abort = new AbortController()
    if (hasReceived) return unavailable('stalled', url, 'the stream fell silent')

    // If the node answers a short request promptly, something on the way is buffering the stream.
    const probeContext = {...context, timeoutMs: Math.min(timeoutMs, PROMPT_MS_MAX)}
    const isReachable = await send(probeContext, url, token, {path: '/livez', signal: abort.signal}).then(
      () => true,
      (error?: UnavailableError) => error?.response?.isBroker,
    )
    return isReachable ? new UnavailableError('buffered', BUFFERED) : unavailable('timeout', url, 'no response')
  }

  return {idleMs, close, ended: run()}
}
