import {report} from '../basics/callbacks.js'
import {RefusedError, type UnavailableError} from '../basics/error.js'
import {SHORT_LIFE_MS, SKIPPED_CHARS_MAX, TOLERANCE_MS, XHR_RENEW_CHARS} from '../basics/limits.js'
import {sleep} from '../basics/signal.js'
import {oldestOf} from '../protocol/cursor.js'
import type {Message} from '../protocol/message.js'
import type {KeptLists} from '../protocol/presence-snapshot.js'
import {readTopicsOf} from '../requests/needs.js'
import {retry, type Diagnosis} from '../requests/retry.js'
import type {ConnectionState, TimeSample} from '../requests/state.js'
import type {Connection, ConnectionSink} from './connection.js'
import {createDispatcher, parse, type Dispatcher} from './dispatcher.js'
import {streamOrPoll} from './polling.js'
import type {Positions} from './positions.js'
import {fieldsOf, streamPath, union, type Selection, type StartPosition} from './selection.js'
import {earliestStart, locateStarts, positionOf} from './start.js'
import type {StreamContext} from './stream-context.js'
import type {Start, Subscriber} from './subscriber.js'

/** The data of a `repl.move` event. */
export interface MoveEvent {
  readonly nodes: readonly string[]
  readonly withinMs: number
}

/** Callbacks of a stream. */
export interface StreamOwner {
  /** A connection received its first event, which has not been dispatched yet. */
  opened(stream: Stream): void
  /** A stream's state has changed, or the stream needs a replacement. */
  changed(): void
  /** Whether a stream can wait for its subscriber's slow loop without holding up another subscriber. */
  mayPause(stream: Stream): boolean
  /** A subscriber has to move to a stream that begins at its call of `subscribe`. */
  restart(subscriber: Subscriber): void
  /** Called when a connection has replayed a lot of history that all subscribers skip, most recently `message`. */
  skipAhead(stream: Stream, message: Message): void
  /** An attempt has failed, and the stream will retry unless it is closed. Returns how long it may wait at most. */
  failed(stream: Stream, error: UnavailableError, diagnosis?: Diagnosis): number
  /** The broker or an intermediary refused the stream for good. It has ended. */
  refused(stream: Stream, refusal: Refusal): void
}

/** The final rejection of a stream's request. Its subscribers may have changed since the request was sent. */
export interface Refusal {
  readonly error: RefusedError
  /** What the request has selected. */
  readonly selection: Selection
  /** The `TokenProvider.generation` of the rejected token, which shows whether it predates a subscription. */
  readonly generation: number
}

/**
 * One logical stream for several subscribers, resumed from its cursor over any number of connections and nodes. A
 * connection's topic selection is fixed: to change it without a gap, a second stream is opened and takes over.
 */
export interface Stream {
  /** The stream's subscribers and its cursor. */
  readonly positions: Positions
  readonly dispatcher: Dispatcher
  /** Where the stream starts as long as it has no cursor. */
  readonly from: StartPosition
  /** The streams whose subscribers this one takes over once it is open. */
  replaces: readonly Stream[]
  state: ConnectionState
  /**
   * Set while the connection is renewed only to free its memory. The application sees this state instead of `state`,
   * until the stream is live or offline.
   */
  shownState?: ConnectionState | undefined
  /** The current or last node. */
  url: string
  /** Whether the stream needs a replacement, for example for a new token. It keeps working until then. */
  mustReplace: boolean
  /** Whether a proxy or firewall keeps rejecting this stream, while other requests reach the broker. */
  isRejected?: boolean | undefined
  /** Preferred nodes for the replacement. */
  nextNodes: readonly string[]
  /**
   * Whether the stream has no cursor and no request in flight, so that its next request can include a new subscriber.
   */
  isFresh(): boolean
  /** Time since the last byte arrived. */
  idleMs(): number
  /**
   * Adds a subscriber. If the stream is live, the subscriber starts at the current cursor. If it needs more topics, it
   * gets its messages once a stream with those topics has replaced this one.
   */
  add(subscriber: Subscriber): void
  /** Requests a replacement, and continues until it takes over. */
  replace(nextNodes?: readonly string[]): void
  /** Whether the stream still replays the history at which its subscribers start, such as `{last: n}`. */
  isReplayingStart(): boolean
  /** Stops waiting for a slow loop, because another subscriber depends on the stream. */
  stopWaitingForLoop(): void
  /** Drops the connection at once, and resumes from the cursor. */
  reconnect(): void
  /** Takes over the subscribers of the streams that it replaces. */
  takeOver(): void
  /** Ends a wait between attempts. With `mayBeDead`, also drops a connection that isn't live yet. */
  wake(mayBeDead: boolean): void
  close(): void
}

/**
 * Creates a stream, which connects at the end of the tick with all subscribers added by then. `isRenewed` says that the
 * token was just fetched after a rejection, so that another rejection doesn't fetch one again.
 */
export function openStream(
  context: StreamContext,
  owner: StreamOwner,
  from: StartPosition,
  replaces: readonly Stream[],
  isRenewed = false,
): Stream {
  const {clock, tokens, needs, backoffMs} = context
  let dispatcher = createDispatcher(owner.restart)
  const abort = new AbortController()
  const {signal} = abort
  // This is decided now, since a replaced stream that reconnects by itself in the meantime clears its `shownState`.
  const freesMemory = replaces.some(({shownState}) => shownState)

  let connection: Connection | undefined
  /** The subscriber's start time from which the connection was requested. It is unset when resuming from a cursor. */
  let requested: Start | undefined
  /** The topics, patterns and presence that the connection has requested. */
  let selection = union([])
  /** The member lists that the client already has. The request includes their versions, to receive only changes. */
  let lists: KeptLists = []
  /** The `TokenProvider.generation` of the connection's token, which shows whether it predates a subscription. */
  let generation = 0
  /** With `tokenFor`: whether the connection selects a topic that no token was requested for. */
  let hasNewTopic = false
  /** Whether the connection's response was cut short, to bound its memory. */
  let isTruncated = false
  /** Ends the connection's latest pause for a slow loop. It is unset if the connection has never paused. */
  let endPause: (() => void) | undefined

  let hasBeenLive = false
  let attempts = 0
  /** How many connections in a row had their token expire or be revoked within {@link SHORT_LIFE_MS}. */
  let shortLives = 0
  let wake = (): void => {}
  let cancelMove = (): void => {}

  const setState = (state: ConnectionState): void => {
    const {shownState} = stream
    const isSettled = state.kind === 'live' || state.kind === 'offline'
    if (isSettled) stream.shownState = undefined
    if (state.kind === 'live') hasBeenLive = true

    // Listeners are called for each new object, so keep the one that they have seen if it is equal.
    const isUnchanged = shownState && JSON.stringify(state) === JSON.stringify(shownState)
    stream.state = isUnchanged ? shownState : state
    if (!signal.aborted) owner.changed()
  }

  /** Keeps the application from noticing the next connection, which only frees the memory of an `XMLHttpRequest`. */
  const hideRenewal = (): void => {
    stream.shownState ??= stream.state
    if (stream.nextNodes.length === 0) stream.nextNodes = [stream.url]
  }

  /** Whether this stream replaces a working one only to free the memory of its `XMLHttpRequest`. */
  const isRenewal = (): boolean => freesMemory && stream.replaces.some(isLive)

  /**
   * Prepares the next connection, and returns its path. It resumes from the oldest cursor of all subscribers. Those
   * that are further ahead skip the duplicates.
   */
  const prepareConnection = (): string => {
    const sources = [stream, ...stream.replaces]
    const oldest = oldestOf(sources.flatMap(({positions}) => positions.cursors()))
    selection = union(sources.flatMap(({dispatcher}) => dispatcher.wanted()))
    lists = oldest
      ? selection.presence.map((topic) => sources.map(({dispatcher}) => dispatcher.list(topic, oldest)).find(Boolean))
      : []
    dispatcher.begin(selection, oldest, lists)

    requested = oldest ? undefined : earliestStart(stream.positions.unsettled)
    let start = from
    if (oldest) start = {after: oldest}
    else if (requested) start = positionOf(requested)

    // Send the versions of the known member lists, to receive only changes.
    const versions = lists.some(Boolean) ? `&presenceVersions=${lists.map((list) => list?.version).join('.')}` : ''

    // With `gaps=detailed`, a gap says where each topic's loss ends. If subscribers resume from different cursors, the
    // client needs that to tell which of them have missed messages.
    const gaps = oldest ? '&gaps=detailed' : ''
    return streamPath(selection, start, context.user) + versions + gaps
  }

  /**
   * Whether the stream may keep a user present. A paused stream doesn't: it sends no further poll, and misses that the
   * node has closed it for a recheck.
   */
  const mayKeepUserPresent = (): boolean => selection.topics.length > 0 && !!(context.user || tokens.user)

  /**
   * If a `for await` loop has a full queue, and nothing else depends on the stream, returns a promise that settles when
   * the stream may continue. Otherwise the subscription bounds its queue itself: see `Suspension`. That resumes
   * from a cursor, which can't say how much history was asked for. So a stream that replays its start pauses if it can.
   */
  const backPressure = (): Promise<unknown> | undefined => {
    if (!owner.mayPause(stream) || (mayKeepUserPresent() && !stream.isReplayingStart())) return undefined

    const [subscriber] = stream.positions.all
    const drained = subscriber?.drained()
    if (!drained) return undefined

    if (mayKeepUserPresent()) subscriber?.keepUserPresent?.()
    return new Promise<void>((resolve) => {
      endPause = resolve
      void drained.finally(resolve)
    })
  }

  const createSink = (markHealthy: () => void, onTokenEnded: () => void): Required<ConnectionSink> => {
    const route = {url: stream.url, ...(context.buffering.isPolling && {transport: 'polling' as const})}
    const isXhr = context.usesXhr()
    let hasOpened = false
    /** Whether the request has to be repeated, so that the rest of this response is ignored. */
    let isAbandoned = false
    let sample: TimeSample
    let skippedChars = 0
    let receivedChars = 0

    const countSkipped = (message: Message, chars: number): void => {
      // Count only the messages that reopening the stream would avoid. A new request would also have to replay about
      // one round trip's worth of history.
      const isHistory = Date.parse(message.createdAt) < sample.time - sample.roundTripMs - TOLERANCE_MS
      if (isHistory) skippedChars += chars
      if (skippedChars < SKIPPED_CHARS_MAX || signal.aborted) return

      skippedChars = 0
      owner.skipAhead(stream, message)
    }

    /** The node asks its clients to move to other nodes or, if it lists none, only to reconnect. */
    const scheduleMove = ({nodes, withinMs}: MoveEvent): void => {
      if (nodes.length > 0) context.nodes.avoid(stream.url)
      cancelMove()
      // Wait a random delay of up to a third of `withinMs`, so that clients don't all reconnect at once. The node
      // starts closing the remaining streams after half of `withinMs`.
      cancelMove = clock.after((clock.random() * withinMs) / 3, () => stream.replace(nodes))
    }

    return {
      response(received) {
        sample = received
        context.states.sample = received

        // The first event closes the old stream. Until then, it can deliver the messages that were on their way, which
        // a topic that keeps none can't send again.
        return isRenewal() ? sleep(clock, context.timeoutMs / 10, signal) : undefined
      },
      event({type, data, id}) {
        if (signal.aborted || isAbandoned) return
        receivedChars += data.length

        if (!hasOpened) {
          attempts = 0
          stream.isRejected = false
          context.states.hasMetBroker = true
          if (needs && hasNewTopic) needs.expectsRejection = false
          owner.opened(stream)

          isAbandoned = !locateStarts(context, stream.positions.unsettled, sample, requested)
          if (isAbandoned) return stream.reconnect()
          hasOpened = true
          setState({kind: 'catching-up', ...route})
        }

        const body = parse(data)
        if (type === 'repl.move') scheduleMove(body as MoveEvent)
        if (type === 'repl.ready' && !isLive(stream)) {
          dispatcher.releasePresence()
          setState({kind: 'live', ...route})
        }

        const isDelivered = dispatcher.dispatch(type, body, id)
        if (!isDelivered) countSkipped(body as Message, data.length)
        if (type === 'repl.auth') onTokenEnded()
        return (body as Partial<Message>).createdAt
      },
      drained() {
        if (hasOpened) markHealthy()

        const isLarge = isXhr && receivedChars > XHR_RENEW_CHARS
        if (isLarge && isLive(stream) && !isTruncated) {
          receivedChars = 0
          hideRenewal()
          stream.replace(stream.nextNodes)
        }
        return backPressure()
      },
      truncated() {
        isTruncated = true
        // A slow loop may need long for the remaining events, and the user must stay a presence member meanwhile.
        const {topics} = selection
        return topics.length > 0 ? streamPath({...union([]), topics}, 'now', context.user) : undefined
      },
    }
  }

  const attempt = async (url: string, token: string | undefined, markHealthy: () => void): Promise<void> => {
    stream.url = url
    stream.nextNodes = []
    stream.mustReplace = false
    if (tokens.has(token)) generation = tokens.currentGeneration

    // A new stream is already in the state `connecting`.
    if (attempts > 0 || stream.state.kind !== 'connecting') setState({kind: 'connecting', attempt: attempts})
    attempts++

    const startedAt = clock.now()
    let waitMs = 0
    // When the token expires or is revoked, reconnect at once. Back off if the connection has only just opened.
    const onTokenEnded = (): void => {
      if (clock.now() - startedAt < SHORT_LIFE_MS) waitMs = backoffMs(shortLives++)
      else shortLives = 0
      stream.reconnect()
      tokens.invalidate(token)
    }
    const path = prepareConnection()
    connection = streamOrPoll(context, url, path, token, createSink(markHealthy, onTokenEnded), signal)

    // If the current token will probably be rejected for a new topic, fetch the next one now to save a round trip.
    hasNewTopic = !!needs && readTopicsOf(selection).some((topic) => !needs.asked.includes(topic))
    if (hasNewTopic && needs?.expectsRejection) tokens.prefetch('refused').catch(() => {})

    try {
      await connection.ended
      if (isTruncated) hideRenewal()
    } catch (error) {
      if (needs && hasNewTopic && (error as UnavailableError).status === 403) needs.expectsRejection = true
      throw error
    } finally {
      connection = undefined
      isTruncated = false
      endPause = undefined
      cancelMove()
    }
    if (waitMs) await sleep(clock, waitMs, signal)
  }

  const pause = async (waitMs: number, error: UnavailableError, diagnosis?: Diagnosis): Promise<void> => {
    stream.isRejected = diagnosis?.isRejected
    const ms = Math.min(waitMs, owner.failed(stream, error, diagnosis))
    if (signal.aborted) return

    setState({kind: 'offline', retryMs: ms, error})
    return new Promise((resolve) => {
      const cancel = clock.after(ms, resolve)
      wake = () => {
        cancel()
        resolve()
      }
    })
  }

  const run = async (): Promise<void> => {
    try {
      // `retry` returns when the client itself closes a connection. Unless the stream is closed too, it reconnects.
      while (!signal.aborted) {
        await retry(context, {
          attempt,
          pause,
          key: () => JSON.stringify(selection),
          nextNodes: () => stream.nextNodes,
          signal,
          isRenewed,
        })
        isRenewed = false
      }
    } catch (error) {
      if (signal.aborted) return
      if (error instanceof RefusedError) owner.refused(stream, {error, selection, generation})
      else report(error)
    }
  }

  const stream: Stream = {
    get positions() {
      return dispatcher.positions
    },
    get dispatcher() {
      return dispatcher
    },
    from,
    replaces,
    state: {kind: 'connecting', attempt: 0},
    url: '',
    mustReplace: false,
    nextNodes: [],
    isFresh: () => !stream.positions.cursor && (!stream.url || stream.state.kind === 'offline'),
    isReplayingStart: () => !hasBeenLive && from !== 'now' && !fieldsOf(from).after,
    idleMs: () => connection?.idleMs() ?? 0,
    add(subscriber) {
      stream.positions.add(subscriber)
      if (!isLive(stream)) return

      const {start} = subscriber
      if (dispatcher.add(subscriber)) {
        if (start) start.kind = 'joined'
        // Set the cursor before any message arrives, so that a tab can resume if the shared stream's owner closes.
        subscriber.cursor = stream.positions.cursor
        subscriber.ready()
      } else {
        subscriber.after = stream.positions.cursor
        // Without an estimate of the cluster time, messages can't be filtered by timestamp. A cursor that has just
        // arrived is close enough to the call of `subscribe` to serve as the exact start.
        const isCursorRecent = stream.idleMs() <= TOLERANCE_MS
        if (start && !start.estimate && isCursorRecent) start.kind = 'exact'
      }
    },
    replace(nextNodes = []) {
      stream.mustReplace = true
      stream.nextNodes = nextNodes
      owner.changed()
    },
    stopWaitingForLoop() {
      if (!endPause) return
      endPause()
      endPause = undefined

      // The stream may be far behind, although its state is `live`. No subscriber joins a stream that is due for
      // replacement, and the replacement is live only once it has caught up.
      if (isLive(stream)) stream.replace(stream.nextNodes)
    },
    reconnect() {
      if (!connection) return
      connection.close()
      setState({kind: 'connecting', attempt: attempts})
    },
    takeOver() {
      const {cursor} = stream.positions
      for (const replaced of stream.replaces) {
        stream.shownState ??= freesMemory && isLive(replaced) ? replaced.state : replaced.shownState
        replaced.close()

        // Keep the dispatcher that has more subscribers, and move the other one's into it, which is less work.
        let smaller = replaced.dispatcher
        if (smaller.positions.all.size > stream.positions.all.size) {
          smaller = dispatcher
          dispatcher = replaced.dispatcher
        }
        for (const subscriber of smaller.positions.all) {
          smaller.remove(subscriber)
          subscriber.after ??= smaller.positions.cursor
          stream.positions.add(subscriber)
        }
      }

      dispatcher.begin(selection, cursor, lists)
      stream.replaces = []
    },
    wake(mayBeDead) {
      if (mayBeDead && !isLive(stream)) connection?.close()
      wake()
    },
    close() {
      abort.abort()
      connection?.close()
      wake()
    },
  }

  queueMicrotask(() => void run())
  return stream
}

export function isLive({state}: Stream): boolean {
  return state.kind === 'live'
}

/** Whether a stream is live and not due for replacement. One that is due may still use the previous user's token. */
export function isCurrent(stream: Stream): boolean {
  return isLive(stream) && !stream.mustReplace
}
