// Reads streams in WebKit. Since Safari 26.4, its `fetch` holds back a chunk that closely follows another until more
// bytes arrive, however the body is read: https://bugs.webkit.org/show_bug.cgi?id=322545
import {XHR_CHARS_MAX} from '../basics/limits.js'
import {onAbort} from '../basics/signal.js'

interface XhrInit {
  readonly headers: Record<string, string>
  readonly signal: AbortSignal
  /** Whether to send cookies to other origins too. */
  readonly withCredentials: boolean
}

let requests = 0

/** Whether `XMLHttpRequest` reads a stream better than the global `fetch`, and can replace it. */
export function prefersXhr(): boolean {
  // Service workers have no `XMLHttpRequest`.
  return 'XMLHttpRequest' in globalThis && hasStallingFetch() && !isFetchWrapped()
}

/** Whether this browser's `fetch` may have that bug. Nothing tells a version with the fix from one without it. */
function hasStallingFetch(): boolean {
  // Only JavaScriptCore gives errors a `line`. The user agent is less reliable: apps and developer tools change it.
  const isWebKit = 'line' in new Error() && !('Bun' in globalThis)
  try {
    // The bug came with response bodies that are byte streams. Older versions throw here.
    return isWebKit && !!new Response('').body?.getReader({mode: 'byob'})
  } catch {
    return false
  }
}

/** Whether a script has replaced the global `fetch`, perhaps to add credentials. */
function isFetchWrapped(): boolean {
  // Bound functions and proxies show native code too, but have another name in one of these two places.
  return fetch.name !== 'fetch' || !/^function fetch\(\) {\s*\[native code]/.test(`${fetch}`)
}

/**
 * Requests an event stream like `fetch`, but with `XMLHttpRequest`.
 *
 * That keeps the whole response in memory, and can't be paused. The request is therefore aborted once it has received
 * {@link XHR_CHARS_MAX}. `onTruncated` is called at that moment, and the body ends after what was received.
 */
export function fetchWithXhr(
  url: string,
  {headers, signal, withCredentials}: XhrInit,
  onTruncated: () => void,
): Promise<Response> {
  const xhr = new XMLHttpRequest()
  const encoder = new TextEncoder()
  let receivedChars = 0

  const abort = (): void => {
    // The client's own abort is no error. During the last `readystatechange`, it doesn't even prevent `load`.
    xhr.onload = null
    xhr.onabort = null
    xhr.abort()
  }

  let controller: ReadableStreamDefaultController<Uint8Array>
  const body = new ReadableStream<Uint8Array>({start: (started) => (controller = started), cancel: abort})

  const receive = (): void => {
    const text = xhr.responseText.slice(receivedChars)
    if (!text) return

    // Wait for the end of an event, so that the next request never begins with the same oversized one.
    const isFull = receivedChars > XHR_CHARS_MAX && text.includes('\n\n')
    receivedChars += text.length
    controller.enqueue(encoder.encode(text))
    if (!isFull) return

    abort()
    controller.close()
    onTruncated()
  }

  return new Promise((resolve, reject) => {
    xhr.onreadystatechange = () => {
      if (xhr.readyState !== xhr.HEADERS_RECEIVED) return receive()

      // The constructor of `Response` rejects statuses that a proxy may send, such as 204 with a body, or 999.
      resolve({status: xhr.status, headers: parseHeaders(xhr.getAllResponseHeaders()), body} as Response)
    }
    xhr.onload = () => controller.close()

    const fail = (): void => {
      const error = new TypeError('Load failed')
      reject(error)
      controller.error(error)
    }
    xhr.onerror = fail
    // The browser aborts the request when the user presses Stop.
    xhr.onabort = fail
    onAbort(signal, abort)

    xhr.open('GET', url)
    xhr.withCredentials = withCredentials
    // WebKit merges a request with an identical one that is in flight, whose connection may be dead. This header makes
    // each request unique, and needs no CORS preflight. It also tells the node that no early heartbeats are needed.
    xhr.setRequestHeader('Content-Language', `x-${requests++}`)
    for (const [name, value] of Object.entries(headers)) xhr.setRequestHeader(name, value)
    xhr.send()
  })
}

function parseHeaders(text: string): Headers {
  return new Headers([...text.matchAll(/^(.+?): (.*)/gm)].map(([, name, value]) => [name, value] as [string, string]))
}
