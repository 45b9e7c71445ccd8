// The live messages of a topic: a stream that resumes after every disconnect.

import {RefusedError, events, session} from './api.js'

const RETRY_MS = 1_000

/**
 * Follows a topic until the signal aborts.
 *
 * @param {{after: string} | {tail: number}} start
 * @param {{event: Function, state: Function}} handlers `event` is called with each event, and
 * `state(name, errorMessage)` when the connection state changes.
 */
export async function follow(name, start, signal, handlers) {
  let lastEventId
  while (!signal.aborted) {
    const attempt = new AbortController()
    signal.addEventListener('abort', () => attempt.abort(), {signal: attempt.signal})
    session.nodes.addEventListener('lost', () => attempt.abort(), {signal: attempt.signal})
    try {
      for await (const event of events(streamUrl(name, start), {signal: attempt.signal, lastEventId})) {
        if (signal.aborted) return
        lastEventId = event.id ?? lastEventId
        if (event.event === 'repl.ready') handlers.state('live')
        handlers.event(event)
      }
    } catch (error) {
      if (signal.aborted) return
      if (error instanceof RefusedError && error.status < 500) return handlers.state('refused', error.message)
    } finally {
      attempt.abort()
    }
    if (signal.aborted) return
    handlers.state('reconnecting')
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS))
  }
}

/**
 * How many of a topic's messages are older than this, by the cluster's clock. Throws if they can't be read.
 *
 * @param {{name: string, firstSeq: number, messages: number}} topic @param {number} seconds @returns {Promise<number>}
 */
export async function countOlder({name, firstSeq, messages}, seconds) {
  for await (const {event, data} of events(streamUrl(name, {after: `${seconds}s`}))) {
    if (event === 'repl.ready') return messages
    if (!event?.startsWith('repl.')) return Math.min(JSON.parse(data).seq - firstSeq, messages)
  }
  throw new Error('The stream has ended.')
}

/** @param {string} name @param {{after: string} | {tail: number}} start @returns {string} */
function streamUrl(name, start) {
  // As a pattern where possible: a stream that names a topic would make the operator a presence member.
  return `${session.url}/sse?${new URLSearchParams({[name.includes('*') ? 'topic' : 'match']: name, ...start})}`
}
