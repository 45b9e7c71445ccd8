// Falls back to long polling behind a proxy that passes on only complete responses: see docs/reference/protocol.md.
import type {UnavailableError} from '../basics/error.js'
import {BLOCKED_MS, CHECK_MS, KEEP_ALIVE_OVERDUE, LATE_MS} from '../basics/limits.js'
import {onAbort} from '../basics/signal.js'
import {send} from '../requests/http.js'
import {connect, type Connection, type ConnectionSink} from './connection.js'
import {parse} from './dispatcher.js'
import type {StreamContext} from './stream-context.js'

/**
 * Like {@link connect}, but uses a series of long polls if the client is in polling mode. While polling, or if events
 * are late, it tests for a buffering proxy, and closes the connection if the client has to switch modes.
 *
 * @param signal Aborts the test for a buffering proxy, which may outlast the connection.
 */
export function streamOrPoll(
  context: StreamContext,
  url: string,
  path: string,
  token: string | undefined,
  sink: Required<ConnectionSink>,
  signal: AbortSignal,
): Connection {
  const {clock, buffering, keepAliveMs, timeoutMs} = context
  const {isPolling} = buffering
  let connection: Connection
  let cursor: string | undefined
  /** The `poll` parameter for the next poll. It is `undefined` until the current poll is complete. */
  let next: string | undefined = ''
  let isReady = false
  let isClosed = false
  /** A lower bound for how far cluster time is ahead of the monotonic clock. */
  let aheadMs = 0
  const canSwitch = !buffering.isDecided
  let cancelTimer: (() => void) | undefined

  const close = (): void => {
    isClosed = true
    connection.close()
  }

  /** Tests for a buffering proxy if due, and closes the connection if it must switch between streaming and polling. */
  const reconsider = async (): Promise<void> => {
    if (canSwitch && !isClosed && clock.now() >= buffering.notBefore) {
      buffering.notBefore = Infinity
      const isCertain = await checkBuffering(context, url, token, signal)
      buffering.notBefore = clock.now() + (isCertain ? 2 * keepAliveMs : CHECK_MS)
    }
    if (buffering.isPolling !== isPolling) close()
  }

  /** Tests for a buffering proxy whenever the `repl.ready` event or a heartbeat is overdue. */
  const watchSilence = (): void => {
    const leftMs = (isReady ? KEEP_ALIVE_OVERDUE * keepAliveMs : timeoutMs / 5) - connection.idleMs()
    if (leftMs <= 0) void reconsider()
    cancelTimer?.()
    cancelTimer = clock.after(leftMs > 0 ? leftMs : CHECK_MS, watchSilence)
  }

  const observer: ConnectionSink = {
    ...sink,
    response(sample) {
      aheadMs = sample.time - clock.now()
      return sink.response(sample)
    },
    event(event) {
      cursor = event.id
      const createdAt = sink.event(event)
      // This is `NaN` for a control event, which makes both comparisons false.
      const messageAheadMs = Date.parse(`${createdAt}`) - clock.now()
      if (messageAheadMs > aheadMs) aheadMs = messageAheadMs
      const isDelayed = isReady && messageAheadMs < aheadMs - LATE_MS

      if (event.type === 'repl.poll') next = (parse(event.data) as {next: string}).next
      if (next || isDelayed) void reconsider()
      if (event.type === 'repl.ready') {
        isReady = true
        watchSilence()
      }
    },
  }

  const run = async (): Promise<void> => {
    while (!isClosed) {
      // Until a poll has reached `repl.ready`, `next` is empty, and the node is asked to respond at once.
      const waitMs = next ? keepAliveMs : 0
      const query = isPolling ? `&wait=${waitMs}ms&poll=${next}` : ''
      next = undefined

      connection = connect({...context, timeoutMs: timeoutMs + waitMs}, url, path + query, token, observer, cursor)
      watchSilence()
      await connection.ended.catch((error: UnavailableError) => {
        // The end of the response is an error unless it has completed a poll.
        if (next === undefined) throw error
      })
      if (next === undefined) return
    }
  }

  return {idleMs: () => connection.idleMs(), close, ended: run().finally(() => cancelTimer?.())}
}

/**
 * Checks whether a proxy buffers streams, and sets `isPolling` accordingly. The node sends two events with a pause
 * between them. A slow link delays both, while a buffering proxy delivers them together. Returns whether the result is
 * certain.
 */
async function checkBuffering(
  context: StreamContext,
  url: string,
  token: string | undefined,
  signal: AbortSignal,
): Promise<boolean> {
  const {clock, buffering} = context
  const timeoutMs = context.timeoutMs + 2 * CHECK_MS
  const arrivals: number[] = []
  let cancelTimer: (() => void) | undefined

  // When the wait for the events began. It restarts after the event loop was blocked, because that also delays events,
  // and would be mistaken for a buffering proxy.
  let waitingSince = clock.now()
  let tickedAt = waitingSince
  /** Notices a blocked event loop, and returns the time. */
  const tick = (): number => {
    if (clock.now() - tickedAt > BLOCKED_MS) waitingSince = clock.now()
    tickedAt = clock.now()
    cancelTimer?.()
    cancelTimer = clock.after(100, tick)
    return tickedAt
  }

  const connection = connect({...context, timeoutMs, keepAliveMs: timeoutMs}, url, '/sse?check=buffering', token, {
    event: () => arrivals.push(tick()),
  })
  tick()
  await connection.ended.catch(() => {}).finally(onAbort(signal, connection.close))
  cancelTimer?.()

  const [first = 0, last] = arrivals
  if (!last) return false
  if (last - first > CHECK_MS / 4) {
    buffering.isPolling = false
    return true
  }

  // The events arrived together, either because a proxy buffered them or because all responses are slow. Time a short
  // request to find out: it is much faster only in the first case.
  const probe = send(context, url, token, {path: '/livez', signal})
  const hasResponded = await probe.catch((error?: UnavailableError) => error?.status)
  if (hasResponded) {
    const probeMs = clock.now() - last
    buffering.isPolling = probeMs < first - waitingSince - CHECK_MS / 2
  }
  return buffering.isPolling
}
