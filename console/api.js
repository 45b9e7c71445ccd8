// Requests to a node, and streams from it.

const TOKEN = 'repl.token'

/** The URL of the node that served the page. It may have a path, if a proxy serves the node below one of a site. */
export const HOME = new URL('..', import.meta.url).href.slice(0, -1)

/**
 * Silence after which a stream counts as broken. Nodes send a keep-alive every 15 seconds, and the feed an event each
 * second.
 */
const SILENCE_MS = 40_000

/** Timeout of a request. Longer than a node waits for a majority. */
const ANSWER_MS = 10_000

/** A node refused a request. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail || problem.title || `The node responded with status ${status}.`)
    this.status = status
    /** The application can't check the browser's session now, but a token would work. */
    this.isAboutSession = problem.session === true
  }
}

/** The node that the page talks to, and its token. */
export const session = {
  /** The node that served the page, or another one while that is down. */
  url: HOME,

  get token() {
    return sessionStorage.getItem(TOKEN) ?? undefined
  },

  /** Kept until the tab is closed. */
  set token(token) {
    sessionStorage.setItem(TOKEN, token)
  },
}

function headers(more) {
  return session.token ? {...more, Authorization: `Bearer ${session.token}`} : more
}

/** Sends a request to the node, and returns the JSON of its response. */
export async function ask(method, path, {body, headers: more = {}} = {}) {
  const type = body === undefined ? {} : {'Content-Type': 'application/json'}
  const signal = AbortSignal.timeout(ANSWER_MS)
  const answer = await fetch(session.url + path, {method, body, headers: headers({...type, ...more}), signal, cache: 'no-store'})
    .catch((cause) => Promise.reject(new Error('The node did not answer. Check whether it has done this before you try again.', {cause})))
  if (!answer.ok) throw await refusal(answer)
  return answer.status === 204 ? undefined : answer.json()
}

async function refusal(answer) {
  return new Refused(answer.status, await answer.json().catch(() => ({})))
}

export function topicPath(name) {
  return `/topics/${encodeURIComponent(name)}`
}

/**
 * Yields the events of a stream until it ends or falls silent.
 *
 * Not an `EventSource`, which can't send a token in a header; a URL is no place for one.
 */
export async function* events(url, {signal, silenceMs = SILENCE_MS, lastEventId} = {}) {
  const silence = new AbortController()
  const timer = {id: 0}
  const restart = () => {
    clearTimeout(timer.id)
    timer.id = setTimeout(() => silence.abort(), silenceMs)
  }
  restart()
  try {
    const answer = await fetch(url, {
      headers: headers(lastEventId ? {'Last-Event-ID': lastEventId} : {}),
      signal: signal ? AbortSignal.any([signal, silence.signal]) : silence.signal,
      cache: 'no-store',
    })
    if (!answer.ok) throw await refusal(answer)
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader()
    let text = ''
    for (;;) {
      const {value, done} = await reader.read()
      if (done) return
      restart()
      const blocks = (text + value).split('\n\n')
      text = blocks.pop()
      for (const block of blocks) {
        const event = parse(block)
        if (event.data !== undefined) yield event
      }
    }
  } finally {
    clearTimeout(timer.id)
    silence.abort()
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
