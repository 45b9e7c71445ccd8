import {abortable, onAbort, throwIfAborted} from '../basics/signal.js'
import {relay, type RelayOptions, type Write} from './relay.js'
import {createRoute, eventsOf, type Route, type RouteOptions} from './route.js'

/** The connection is read ahead of the caller, until the body has this many unread bytes. */
const UNREAD_BYTES_MAX = 1024 * 1024

/**
 * A `fetch` for the clients of agent frameworks and LLM SDKs, which then see one unbroken stream of Server-Sent Events
 * although connections break or fall silent. Any other response is returned unchanged.
 *
 * It repeats the request until the route responds, so **the route must start at most one run for each URL**. From then
 * on, it reconnects to the same URL with `GET` and `Last-Event-ID`. If the route ignores that header, or the events
 * have no ids, it skips the events that it has already passed on.
 *
 * The stream ends with the mark that `response` puts at its end, or with an `error` event that doesn't ask to resume.
 * A stream from another source also ends when its body ends normally, after a whole event.
 *
 * @throws {UnavailableError} `unreachable`: 100 attempts in a row have brought no new event. If the stream has begun,
 * its body fails with this error.
 * @throws {ReplError} `resume-rejected`, from the body: the route has answered a reconnect with something other than a
 * stream or a status above 500. The message has the status and the response's text.
 * @throws The signal's abort reason.
 */
export function resumingFetch(input: RequestInfo | URL, init?: RequestInit): Promise<Response> {
  return fetchAndResume(input, init, {})
}

export async function fetchAndResume(
  input: RequestInfo | URL,
  init: RequestInit | undefined,
  options: RouteOptions & RelayOptions,
): Promise<Response> {
  const request = new Request(input, init)
  const signal = init?.signal ?? (input instanceof Request ? input.signal : undefined)
  throwIfAborted(signal)

  const stop = new AbortController()
  const stopListening = onAbort(signal, (reason) => stop.abort(reason))
  onAbort(stop.signal, stopListening)

  const route = createRoute(request, init, stop.signal, options)
  const response = await route.start()
  const events = eventsOf(response)
  if (!events) return response

  const {status, statusText, headers} = response
  return new Response(resumingBody(route, events, stop, options), {status, statusText, headers})
}

/** @param stop Aborted by the caller's signal, and when the body has ended for any reason. */
function resumingBody(
  route: Route,
  events: ReadableStream<Uint8Array>,
  stop: AbortController,
  options: RelayOptions,
): ReadableStream<Uint8Array> {
  const utf8 = new TextEncoder()
  let onPull = (): void => {}

  const start = (controller: ReadableStreamDefaultController<Uint8Array>): void => {
    const write: Write = (text) => {
      controller.enqueue(utf8.encode(text))
      return Number(controller.desiredSize) > 0 ? undefined : new Promise((resolve) => (onPull = resolve))
    }

    abortable(stop.signal, relay(route, events, write, options))
      .then(() => controller.close())
      .catch((error: unknown) => controller.error(error))
      .finally(() => stop.abort())
  }

  return new ReadableStream(
    {start, pull: () => onPull(), cancel: (reason) => stop.abort(reason)},
    {highWaterMark: UNREAD_BYTES_MAX, size: ({length}) => length},
  )
}
