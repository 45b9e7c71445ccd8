// The one stream of a client's subscriptions with `latest`: see "The latest values" in docs/reference/protocol.md.
import {report, runCallback} from '../basics/callbacks.js'
import {RefusedError, type UnavailableError} from '../basics/error.js'
import {KEEP_ALIVE_OVERDUE, LATE_MS, SHORT_LIFE_MS} from '../basics/limits.js'
import {sleep} from '../basics/signal.js'
import {withoutValues, type Cursor} from '../protocol/cursor.js'
import type {Gap, Message} from '../protocol/message.js'
import {forbiddenName} from '../requests/policy.js'
import {retry} from '../requests/retry.js'
import type {ConnectionState} from '../requests/state.js'
import {connect, type Connection, type ConnectionSink} from '../streams/connection.js'
import {parse} from '../streams/dispatcher.js'
import {streamOrPoll} from '../streams/polling.js'
import {covers, namesOf, selects, streamPath, union} from '../streams/selection.js'
import type {MoveEvent} from '../streams/stream.js'
import type {CreateStreamGroup, Subscriber} from '../streams/subscriber.js'
import {haveSameGrants} from './grants.js'

/**
 * Any change, such as a new subscriber or token, closes the connection, and the next one continues with the newest values.
 *
 * A node can't see what waits in a proxy's buffers. So when values arrive late, the client polls for the changes instead,
 * which keeps at most one value of each topic in transit. It streams again once a poll is quick.
 */
export const createLatestStream: CreateStreamGroup = (context, onChange, onRefusal) => {
  const {clock, tokens, backoffMs} = context
  const subscribers = new Set<Subscriber>()
  /** The subscribers that the last request was made for. */
  let requested: Subscriber[] = []
  /** The subscribers of the last request that the broker has accepted. */
  let accepted: Subscriber[] = []
  /** The functions that resolve the pending calls of `renewed`. */
  const renewals: ((error?: RefusedError) => void)[] = []

  let running: AbortController | undefined
  let connection: Connection | undefined
  let states: ConnectionState[] = []
  let nextNodes: readonly string[] = []
  let cursor: Cursor | undefined
  let lastToken: string | undefined
  /** Whether a subscriber has been added since the last request, and so needs all topics. */
  let hasNewSubscriber = false
  /** Whether the permissions may have changed since the last request even if the token hasn't, as with a cookie. */
  let isRefreshed = false
  let isSlow = false
  let attempts = 0
  /** How many connections in a row had their token expire or be revoked within {@link SHORT_LIFE_MS}. */
  let shortLives = 0
  let waiting: AbortController | undefined

  const setState = (...now: ConnectionState[]): void => {
    const before = states
    states = now
    onChange(before, now)
  }

  const settleRenewals = (error?: RefusedError): void => {
    for (const settle of renewals.splice(0)) settle(error)
  }

  /** Closes the connection, and ignores the events that it has yet to deliver. */
  const reconnect = (): void => {
    connection?.close()
    connection = undefined
  }

  const dispatch = (type: string, body: Message & Gap): void => {
    for (const subscriber of requested) {
      if (!subscribers.has(subscriber) || (body.topic && !selects(subscriber.selection, body.topic))) continue
      runCallback(() => {
        if (!type.startsWith('repl.')) subscriber.message(body)
        else if (type === 'repl.reset') subscriber.reset?.()
        else if (type === 'repl.ready') subscriber.ready()
        else if (type === 'repl.topic') subscriber.deleted(body.topic)
        else if (type === 'repl.end') subscriber.topicEnded(body.topic)
        else if (type === 'repl.gap') subscriber.gap(body)
      })
    }
  }

  const attempt = async (url: string, token: string | undefined, markHealthy: () => void): Promise<void> => {
    const {signal} = running as AbortController
    requested = [...subscribers]
    const selection = union(requested.map(({selection}) => selection))

    // A resumed stream doesn't know which topics were readable before, so other grants need all topics again.
    const mayHaveOtherGrants = (isRefreshed || token !== lastToken) && !haveSameGrants(lastToken, token, selection)
    if (cursor && (hasNewSubscriber || mayHaveOtherGrants)) cursor = withoutValues(cursor)
    hasNewSubscriber = false
    isRefreshed = false
    lastToken = token

    nextNodes = []
    if (states[0]?.kind === 'offline') setState({kind: 'connecting', attempt: ++attempts})

    const route = {url, ...(context.buffering.isPolling && {transport: 'polling' as const})}
    const isPoll = isSlow
    /** When the first event arrived. */
    let openedAt: number | undefined
    /** A lower bound for how far cluster time is ahead of the monotonic clock. */
    let aheadMs = -Infinity
    let isPollComplete = false
    let waitMs = 0
    let cancelMove: (() => void) | undefined

    const onOpen = (): number => {
      attempts = 0
      accepted = requested
      context.states.hasMetBroker = true
      settleRenewals()
      if (states[0]?.kind === 'connecting') setState({kind: 'catching-up', ...route})
      return clock.now()
    }

    const onMessage = ({createdAt}: Message, openMs: number): void => {
      const messageAheadMs = Date.parse(createdAt) - clock.now()
      if (messageAheadMs > aheadMs) aheadMs = messageAheadMs

      // A message that is older than the connection can't have been on its way for longer than that.
      const isLate = Math.min(aheadMs - messageAheadMs, openMs) > LATE_MS
      if (!isLate || isPoll) return
      isSlow = true
      nextNodes = [url]
      reconnect()
    }

    const onControl = (type: string, {nodes, withinMs}: MoveEvent, openMs: number): void => {
      if (type === 'repl.poll' && isPoll) {
        isPollComplete = true
        isSlow = openMs > LATE_MS / 2
        nextNodes = [url]
      } else if (type === 'repl.move') {
        if (nodes.length > 0) context.nodes.avoid(url)
        cancelMove?.()
        cancelMove = clock.after((clock.random() * withinMs) / 3, () => {
          nextNodes = nodes
          reconnect()
        })
      } else if (type === 'repl.auth') {
        if (openMs < SHORT_LIFE_MS) waitMs = backoffMs(shortLives++)
        else shortLives = 0
        reconnect()
        tokens.invalidate(token)
      }
    }

    const sink: Required<ConnectionSink> = {
      response({time, receivedAt}) {
        aheadMs = time - receivedAt
        return undefined
      },
      event({type, data, id}) {
        if (connection !== own) return
        const body = parse(data) as Message & Gap & MoveEvent
        cursor = id
        openedAt ??= onOpen()

        if (type === 'repl.ready') {
          // Listeners hear of each new state, but not of each poll.
          const live = {kind: 'live', ...route} as const
          if (JSON.stringify(live) !== JSON.stringify(states[0])) setState(live)
        }
        dispatch(type, body)

        if (type.startsWith('repl.')) onControl(type, body, clock.now() - openedAt)
        else onMessage(body, clock.now() - openedAt)
        return body.createdAt
      },
      drained() {
        if (openedAt !== undefined) markHealthy()
        return undefined
      },
      truncated: () => undefined,
    }

    const path = `${streamPath(selection, cursor && !isPoll ? {after: cursor} : 'now', context.user)}&tail=latest`
    const own = isPoll
      ? connect(context, url, `${path}&wait=0s`, token, sink, cursor)
      : streamOrPoll(context, url, path, token, sink, signal)
    connection = own

    try {
      await own.ended
    } catch (error) {
      // The end of the response is an error unless it has completed a poll.
      if (!isPollComplete) throw error
    } finally {
      cancelMove?.()
    }
    if (waitMs) await sleep(clock, waitMs, signal)
  }

  const pause = async (retryMs: number, error: UnavailableError): Promise<void> => {
    waiting = new AbortController()
    const {signal} = waiting
    settleRenewals()
    setState({kind: 'offline', retryMs, error})
    await sleep(clock, retryMs, signal).catch(() => {})
  }

  /** Ends the subscriptions that have caused a rejection: those that the broker names, or else the new ones, or else all. */
  const refuse = (error: RefusedError): void => {
    const named = requested.filter(({selection}) => namesOf(selection).includes(forbiddenName(error.problem) as string))
    const added = requested.filter((subscriber) => !accepted.includes(subscriber))

    let lost = requested
    if (named.length > 0) lost = named
    else if (added.length > 0) lost = added

    settleRenewals(error.code === 'invalid-token' ? error : undefined)
    const remaining = lost.filter((subscriber) => subscribers.has(subscriber))
    onRefusal(remaining, error, remaining.length === subscribers.size)
  }

  const run = async ({signal}: AbortController): Promise<void> => {
    while (!signal.aborted) {
      try {
        await retry(context, {attempt, pause, nextNodes: () => nextNodes, signal})
      } catch (error) {
        if (signal.aborted) return
        if (!(error instanceof RefusedError)) return report(error)
        refuse(error)
      }
    }
  }

  const close = (): void => {
    running?.abort()
    running = undefined
    waiting?.abort()
    reconnect()
    cursor = undefined
    isSlow = false
    settleRenewals()
    if (states.length > 0) setState()
  }

  return {
    add(subscriber) {
      subscribers.add(subscriber)
      hasNewSubscriber = true
      reconnect()
      if (running) return

      running = new AbortController()
      void run(running)
      setState({kind: 'connecting', attempt: 0})
    },
    remove(subscriber) {
      subscribers.delete(subscriber)
      if (subscribers.size === 0) close()
      else if (!covers(union([...subscribers].map(({selection}) => selection)), subscriber.selection)) reconnect()
    },
    replace(change) {
      isRefreshed = true
      reconnect()
      if (change === 'refresh') waiting?.abort()
    },
    renewed: () => new Promise((resolve) => (running ? renewals.push(resolve) : resolve(undefined))),
    wake(mayBeDead) {
      waiting?.abort()
      if (mayBeDead || (connection?.idleMs() ?? 0) > KEEP_ALIVE_OVERDUE * context.keepAliveMs) reconnect()
    },
    close,
  }
}
