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
  // As a pattern where possible: a stream that names a topic would make the operator a presence member.
  const query = new URLSearchParams({[name.includes('*') ? 'topic' : 'match']: name, ...start})
  let lastEventId
  while (!signal.aborted) {
    try {
      for await (const event of events(`${session.url}/sse?${query}`, {signal, lastEventId})) {
        if (signal.aborted) return
        lastEventId = event.id ?? lastEventId
        if (event.event === 'repl.ready') handlers.state('live')
        handlers.event(event)
      }
    } catch (error) {
      if (signal.aborted) return
      if (error instanceof RefusedError && error.status < 500) return handlers.state('refused', error.message)
    }
    if (signal.aborted) return
    handlers.state('reconnecting')
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS))
  }
}
