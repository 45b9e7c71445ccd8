// Requests to a node, and streams from it.

import {parseResponse} from './json.js'

const TOKEN_KEY = 'repl.token'

/** The URL of the node that served the page. It may have a path, if a proxy serves the node under a path prefix. */
export const PAGE_NODE_URL = new URL('..', import.meta.url).href.slice(0, -1)

/**
 * Silence after which a stream counts as broken. Nodes send a keep-alive every 15 seconds, and a status sample
 * every second on /console/feed.
 */
const IDLE_TIMEOUT_MS = 40_000

/** Timeout of a request. Longer than a node waits for a majority. */
const REQUEST_TIMEOUT_MS = 10_000

/** A node refused a request. */
export class RefusedError extends Error {
  constructor(status, problem) {
    super(problem.detail || problem.title || `The node responded with status ${status}.`)
    this.status = status
    /** The service that checks session cookies (forward auth) is unavailable, but a token would work. */
    this.isAuthServiceDown = problem.session === true
  }
}

/** The node that the page talks to, and its token. */
export const session = {
  /** The node that served the page, or another one while that is down. */
  url: PAGE_NODE_URL,

  /** Has the event `lost` when a node stops responding. A stream from that node would notice only much later. */
  nodes: new EventTarget(),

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

/**
 * Sends a request to the node, and returns the JSON of its response.
 *
 * @param {string} method @param {string} path @param {string} [body] @returns {Promise<any>}
 */
export async function request(method, path, body) {
  const {text} = await requestText(method, path, body)
  return text ? parseResponse(text) : undefined
}

/**
 * The same, with the response as the node wrote it.
 *
 * @param {string} method @param {string} path @param {string} [body] @returns {Promise<{status: number, text: string}>}
 */
export async function requestText(method, path, body) {
  const type = body === undefined ? {} : {'Content-Type': 'application/json'}
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS)
  const advice = method === 'GET' ? '' : ' The request may have succeeded, so check before you retry.'
  const fail = (cause) => Promise.reject(new Error(`The node did not respond.${advice}`, {cause}))

  const response = await fetch(session.url + path, {method, body, headers: headers(type), signal, cache: 'no-store'}).catch(fail)
  if (!response.ok) throw await errorOf(response)
  return {status: response.status, text: await response.text().catch(fail)}
}

async function errorOf(response) {
  return new RefusedError(response.status, await response.json().catch(() => ({})))
}

export function topicPath(name) {
  return `/topics/${encodeURIComponent(name)}`
}

/**
 * Yields the events of a stream until it ends. Throws if it breaks or falls silent, or the signal aborts.
 *
 * Not an `EventSource`, which can't send a token in a header; a URL is no place for one.
 */
export async function* events(url, {signal, idleTimeoutMs = IDLE_TIMEOUT_MS, lastEventId} = {}) {
  let rest = ''
  for await (const text of chunks(url, headers(lastEventId ? {'Last-Event-ID': lastEventId} : {}), idleTimeoutMs, signal)) {
    const blocks = (rest + text).split('\n\n')
    rest = blocks.pop()
    yield* blocks.map(parse).filter(({data}) => data !== undefined)
  }
}

/**
 * Yields the text of a response as it arrives. Throws if the node is unreachable or falls silent, or the signal aborts.
 *
 * @param {string} url
 * @param {Record<string, string>} headers
 * @param {number} idleTimeoutMs
 * @param {AbortSignal} [signal]
 * @returns {AsyncGenerator<string>}
 */
async function* chunks(url, headers, idleTimeoutMs, signal) {
  signal?.throwIfAborted()
  const connection = new AbortController()
  const abort = () => connection.abort()
  signal?.addEventListener('abort', abort, {signal: connection.signal})
  const unlessSilent = (promise, timeoutMs = idleTimeoutMs) => {
    const timer = setTimeout(abort, timeoutMs)
    return promise.finally(() => clearTimeout(timer))
  }

  try {
    const response = await unlessSilent(fetch(url, {headers, signal: connection.signal, cache: 'no-store'}), Math.min(idleTimeoutMs, REQUEST_TIMEOUT_MS))
    if (!response.ok) throw await unlessSilent(errorOf(response))

    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
    for (;;) {
      const {done, value} = await unlessSilent(reader.read())
      if (done) return
      yield value
    }
  } finally {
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
