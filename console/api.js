// Requests to a node, and streams from it.

const TOKEN_KEY = 'repl.token'

/** The URL of the node that served the page. It may have a path, if a proxy serves the node under a path prefix. */
export const PAGE_NODE_URL = new URL('..', import.meta.url).href.slice(0, -1)

/**
 * Silence after which a stream counts as broken. Nodes send a keep-alive every 15 seconds, and a status sample
 * every second on /console/feed.
 */
const IDLE_TIMEOUT_MS = 40_000

/** An `XMLHttpRequest` keeps all text that it has received, so a stream continues with a new one after this much. */
const RENEW_AFTER_CHARS = 4_000_000

/** Timeout of a request. Longer than a node waits for a majority. */
const REQUEST_TIMEOUT_MS = 10_000

/** A node refused a request. */
export class RefusedError extends Error {
  constructor(status, problem) {
    const detail = problem.code === 'route-not-found' ? 'The node that answered runs an older version, which does not support this feature.' : problem.detail
    super(detail || problem.title || `The node responded with status ${status}.`)
    this.status = status
    /** The service that checks session cookies (forward auth) is unavailable, but a token would work. */
    this.isAuthServiceDown = problem.session === true
  }
}

/** The node that the page talks to, and its token. */
export const session = {
  /** The node that served the page, or another one while that is down. */
  url: PAGE_NODE_URL,

  get token() {
    return sessionStorage.getItem(TOKEN_KEY) ?? undefined
  },

  /** Kept until the tab is closed. */
  set token(token) {
    sessionStorage.setItem(TOKEN_KEY, token)
  },

  /** Loading the page again also ends its streams, and clears what it shows. */
  signOut() {
    sessionStorage.removeItem(TOKEN_KEY)
    location.reload()
  },
}

function headers(more) {
  return session.token ? {...more, Authorization: `Bearer ${session.token}`} : more
}

/** Sends a request to the node, and returns the JSON of its response. */
export async function request(method, path, {body, headers: more = {}} = {}) {
  const type = body === undefined ? {} : {'Content-Type': 'application/json'}
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS)
  const response = await fetch(session.url + path, {method, body, headers: headers({...type, ...more}), signal, cache: 'no-store'})
    .catch((cause) => Promise.reject(new Error('The node did not respond. The request may have succeeded, so check before you retry.', {cause})))
  if (!response.ok) throw await errorOf(response.status, response)
  return response.status === 204 ? undefined : response.json()
}

async function errorOf(status, body) {
  return new RefusedError(status, await body.json().catch(() => ({})))
}

export function topicPath(name) {
  return `/topics/${encodeURIComponent(name)}`
}

/**
 * Yields the events of a stream until it ends, falls silent, or the signal aborts.
 *
 * Not an `EventSource`, which can't send a token in a header; a URL is no place for one.
 */
export async function* events(url, {signal, idleTimeoutMs = IDLE_TIMEOUT_MS, lastEventId} = {}) {
  for (let isRenewed = true; isRenewed; ) {
    isRenewed = false
    let rest = ''
    let eventChars = 0
    for await (const text of chunks(url, headers(lastEventId ? {'Last-Event-ID': lastEventId} : {}), idleTimeoutMs, signal)) {
      const blocks = (rest + text).split('\n\n')
      rest = blocks.pop()
      for (const block of blocks) {
        eventChars += block.length
        const event = parse(block)
        lastEventId = event.id ?? lastEventId
        if (event.data !== undefined) yield event
      }

      isRenewed = eventChars > RENEW_AFTER_CHARS
      if (isRenewed) break
    }
  }
}

/**
 * Yields the text of a response as it arrives.
 *
 * Not with `fetch`, which holds back the end of a burst in WebKit: https://bugs.webkit.org/show_bug.cgi?id=322545
 *
 * @param {string} url
 * @param {Record<string, string>} headers
 * @param {number} idleTimeoutMs
 * @param {AbortSignal} [signal]
 * @returns {AsyncGenerator<string>}
 */
async function* chunks(url, headers, idleTimeoutMs, signal) {
  if (signal?.aborted) return
  const xhr = new XMLHttpRequest()
  const abort = () => xhr.abort()
  xhr.open('GET', url)
  // This header tells the node that no early heartbeats are needed.
  xhr.setRequestHeader('Content-Language', 'x-console')
  for (const [name, value] of Object.entries(headers)) xhr.setRequestHeader(name, value)
  xhr.send()
  signal?.addEventListener('abort', abort)

  try {
    let readChars = 0
    for (;;) {
      const text = xhr.status === 200 ? xhr.responseText.slice(readChars) : ''
      readChars += text.length
      if (text) {
        // In Chromium, a slice keeps the whole response in memory, and so would each row that is made from it.
        yield structuredClone(text)
        continue
      }
      if (xhr.readyState === xhr.DONE || xhr.readyState === xhr.UNSENT) break

      const timer = setTimeout(abort, idleTimeoutMs)
      await new Promise((resolve) => (xhr.onreadystatechange = resolve))
      clearTimeout(timer)
    }
    // The status is 0 if the node is unreachable, or the request was aborted.
    if (xhr.status > 200) throw await errorOf(xhr.status, new Response(xhr.responseText))
  } finally {
    signal?.removeEventListener('abort', abort)
    abort()
  }
}

/** Parses an event. Nodes write each field at most once, and data on one line. */
function parse(block) {
  const event = {}
  for (const line of block.split('\n')) {
    const colon = line.indexOf(': ')
    if (colon > 0) event[line.slice(0, colon)] = line.slice(colon + 2)
  }
  return event
}
