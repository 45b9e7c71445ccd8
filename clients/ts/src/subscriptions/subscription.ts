import {report, runCallback} from '../basics/callbacks.js'
import type {Clock} from '../basics/clock.js'
import {ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {UNREAD_MAX} from '../basics/limits.js'
import {onAbort} from '../basics/signal.js'
import {createSkipping, forLatestValues, type KnownValues} from '../latest/latest-values.js'
import {cursorBefore, type Cursor} from '../protocol/cursor.js'
import {isRollback, type Gap, type Message} from '../protocol/message.js'
import {createJoiner} from '../protocol/parts.js'
import type {PresenceSnapshot} from '../protocol/presence-snapshot.js'
import {check} from '../protocol/schema.js'
import {schemaOf, type Schemas} from '../protocol/topic-map.js'
import type {Needs} from '../requests/needs.js'
import type {Requester} from '../requests/request.js'
import type {StateStore} from '../requests/state.js'
import {checkStartOptions, fieldsOf, streamPath, type Selection, type StartPosition} from '../streams/selection.js'
import {cursorOf, type Subscriber} from '../streams/subscriber.js'
import type {Transport} from '../streams/transport.js'
import {gapError, isTrimmedStart, keepNothing, type GapOptions} from './gaps.js'
import {createSuspension} from './suspension.js'

/**
 * What to subscribe to: one topic, several topics, or patterns of topic names. In a pattern, `*` matches one level of a
 * name (levels are separated by `:`), and a final `**` matches all remaining levels.
 */
export type TopicSelection<Name extends string = string, Pattern extends string = string> =
  Name | readonly Name[] | {readonly topics?: Name | readonly Name[]; readonly match: Pattern | readonly Pattern[]}

export interface SubscribeOptions extends GapOptions {
  /**
   * Where to start. The default, `now`, starts at the time of the `subscribe` call, however long the stream takes to
   * open.
   */
  readonly from?: StartPosition
  /**
   * Starts with the newest message of each topic, and skips to the newest ones whenever the link, your loop or a
   * reconnect falls behind. Messages then keep their order only within a topic. `onDeleted` reports each topic that has
   * lost its value, however long the client was offline. The subscription takes no `from`, and has no `cursor`.
   */
  readonly latest?: boolean | undefined
  /** Called when a topic is deleted. The subscription continues if the topic is created again. */
  readonly onDeleted?: (topic: string) => void
  /**
   * Called when a topic's final message has been published. If the subscription has no other topics, it ends after that
   * message.
   */
  readonly onEnd?: (topic: string) => void
  /**
   * Called when a value is skipped because it doesn't match its schema, or because `pipe` split it over several
   * messages and some of them are missing (`piece-incomplete`). The callback is also called when the broker rejects the
   * subscription, which ends the subscription. Without this callback the error is reported as uncaught, or logged to
   * the console in Node.js. If you read with `for await`, a rejected subscription makes the loop throw instead.
   */
  readonly onError?: (error: ReplError) => void
  readonly signal?: AbortSignal
  /** @internal Called when `ready` resolves, and again when the replay that follows an `epoch` gap is over. */
  readonly onReady?: () => void
  /** @internal With `latest`: the values that earlier subscriptions have delivered, which this one continues. */
  readonly knownValues?: KnownValues
}

export interface Subscription {
  /** Resolves when all past messages that were requested have arrived. Rejects if the subscription ends first. */
  readonly ready: Promise<void>
  /**
   * How far your handler or loop has got. Another subscription can continue from it with `{after: cursor}`. It never
   * passes a message that your loop has yet to read, nor a gap that has made the loop throw.
   */
  readonly cursor: Cursor | undefined
  unsubscribe(): void
}

/** A subscription to read with `for await`. Leaving the loop unsubscribes. */
export interface MessageStream<M extends Message = Message> extends Subscription, AsyncIterable<M> {
  [Symbol.asyncIterator](): AsyncIterator<M, void>
}

/** What all subscriptions of a client share. */
export interface SubscriptionContext extends Requester {
  readonly transport: Pick<Transport, 'add' | 'remove'>
  /** The transport without `withResubscription`, for subscribers that don't come from a call of `subscribe`. */
  readonly plainTransport: Pick<Transport, 'add' | 'remove'>
  readonly states: StateStore
  readonly clock: Clock
  readonly needs?: Needs | undefined
  readonly schemas: Schemas | undefined
  readonly onGap: ((gap: Gap) => void) | undefined
}

/** The presence that a subscription watches, and its callbacks. */
export interface PresenceWatch extends Pick<Selection, 'presence' | 'users'> {
  onChange(snapshot: PresenceSnapshot): void
  onEnd?(): void
}

export interface EndState {
  /** Why the subscription has ended: an error, or `true` for a normal end. */
  reason(): ReplError | true | undefined
}

/** The options that `subscribe` shares with the React hooks. */
export const READ_OPTION_NAMES = ['from', 'latest', 'onGap', 'ignoreGaps', 'onDeleted', 'onEnd', 'onError'] as const

/** Throws if the arguments that an application has passed to `subscribe` have an unknown member. */
export function checkSubscribeArguments(target: TopicSelection, options: SubscribeOptions): void {
  checkStartOptions(options)
  const {onReady: _, knownValues: __, ...documented} = options
  checkOptions('subscribe', documented, [...READ_OPTION_NAMES, 'signal'])
  if (typeof target === 'object' && 'match' in target) checkOptions('the selection', target, ['topics', 'match'])
}

export function subscribe(
  context: SubscriptionContext,
  target: TopicSelection,
  handler: ((message: Message) => void) | undefined,
  options: SubscribeOptions,
  watch?: PresenceWatch,
): MessageStream & EndState {
  const {transport, states, clock, needs, schemas} = context
  const {
    latest,
    from = latest ? 'earliest' : 'now',
    signal,
    onError = report,
    onGap = context.onGap ?? (handler && warn),
  } = options
  const {topics, patterns} = listsOf(target)
  const isOneTopic = topics.length === 1 && patterns.length === 0
  /** The topics for which `onEnd` was called. The broker reports their end again after each reconnect. */
  const endedTopics = new Set<string>()
  const join = createJoiner()

  /** Unread messages, and the gaps between them that the application doesn't handle. */
  let queue: (Message | Gap)[] = []
  const skipOutdated = latest ? createSkipping(clock) : undefined
  /** The topics of which a message has arrived. It is unset once the subscription is ready. */
  let begun: Set<string> | undefined = new Set()
  /** The iterator waits on this to learn whether it may pass the gap at the front of the queue. */
  let gapCheck: Promise<void> | undefined
  /** Aborts when the application unsubscribes, or closes the client during a check of a gap. */
  const stopped = new AbortController()
  /** The iterator waits on this for more messages. */
  let arrival: Promise<void> | undefined
  let wakeIterator = (): void => {}
  /** The stream waits on this for space in the queue. */
  let space: Promise<void> | undefined
  let resumeStream = (): void => {}
  let endReason: ReplError | true | undefined

  /** How far the application has got, while that is less than what the subscriber has received. */
  let givenCursor: Cursor | undefined
  /** Whether the last message was a part of a value that is still incomplete. */
  let isJoining = false
  const isBehind = (): boolean => queue.length > 0 || isJoining || !!endReason
  const cursor = (): Cursor | undefined => (isBehind() ? givenCursor : cursorOf(subscriber))

  let resolveReady!: () => void
  let rejectReady!: (error: ReplError) => void
  const ready = new Promise<void>((resolve, reject) => {
    resolveReady = resolve
    rejectReady = reject
  })
  // Avoid an unhandled rejection if nobody awaits `ready`. Errors also reach `onError` or the `for await` loop.
  ready.catch(() => {})

  const subscriber: Subscriber = {
    selection: {
      topics,
      patterns,
      presence: watch?.presence ?? [],
      users: watch?.users ?? [],
    },
    from,
    cursor: undefined,
    after: fieldsOf(from).after,
    message(message) {
      if (endReason) return
      states.received(message)
      begun?.add(message.topic)
      if (!isBehind()) givenCursor = subscriber.cursor && cursorBefore(subscriber.cursor)
      isJoining = false
      if (skipOutdated) queue = skipOutdated(queue)

      try {
        const whole = join(message)
        isJoining = !whole
        const schema = schemaOf(schemas, message.topic)
        const valid = whole && schema ? {...whole, value: check(schema, message.topic, whole.value)} : whole
        if (valid && handler) {
          runCallback(() => handler(valid))
        } else if (valid) {
          queue.push(valid)
          suspension?.queued(whole as Message)
        }
      } catch (error) {
        if (!(error instanceof ReplError)) throw error
        onError(error)
      }

      endedTopics.delete(message.topic)
      if (message.end) subscriber.topicEnded(message.topic)
      wakeIterator()
    },
    presence(snapshot) {
      if (!endReason) watch?.onChange(snapshot)
    },
    gap(gap) {
      if (isRollback(gap)) states.newest = undefined
      if (endReason || options.ignoreGaps) return
      if (onGap) return onGap(gap)
      if (begun && isTrimmedStart(gap, from, begun)) return

      givenCursor = cursor() ?? fieldsOf(from).after
      queue.push(gap)
      wakeIterator()
    },
    deleted(topic) {
      endedTopics.delete(topic)
      if (latest) queue = queue.filter((item) => (item as Message).topic !== topic)
      if (!endReason) options.onDeleted?.(topic)
    },
    topicEnded(topic) {
      if (endReason || endedTopics.has(topic)) return
      if (subscriber.selection.topics.includes(topic)) endedTopics.add(topic)
      options.onEnd?.(topic)
      if (!isOneTopic) return

      resolveReady()
      close(true)
    },
    ready() {
      begun = undefined
      suspension?.caughtUp()
      resolveReady()
      options.onReady?.()
    },
    end(error) {
      if (endReason) return
      if (!error && gapCheck) stopped.abort()
      close(error ?? true)
      rejectReady(error ?? new ReplError('closed', 'the client was closed'))
      // A `for await` loop throws the error itself.
      if (error && (handler || options.onError)) onError(error)
    },
    drained() {
      if (queue.length < UNREAD_MAX || endReason || latest) return undefined
      // A stream and its replacement may both wait, so they share the promise.
      space ??= new Promise((resolve) => (resumeStream = resolve))
      return space
    },
    keepUserPresent: () => suspension?.addPlaceholder(),
  }

  const registered = latest ? forLatestValues(subscriber, options.knownValues) : subscriber
  const suspension = handler || latest ? undefined : createSuspension(context.plainTransport, subscriber)

  const close = (why: ReplError | true): void => {
    givenCursor = cursor()
    endReason ??= why
    needs?.open.delete(subscriber.selection)
    transport.remove(registered)
    suspension?.close()
    stopListening()
    wakeIterator()
    resumeStream()
    watch?.onEnd?.()
  }

  const unsubscribe = (): void => {
    stopped.abort()
    if (endReason) return
    close(true)
    queue.length = 0
    rejectReady(new ReplError('closed', 'unsubscribed'))
  }

  /** Removes the gap at the front of the queue if its topics keep no messages. Otherwise the loop ends there. */
  const checkGap = async (gap: Gap): Promise<void> => {
    const {selection} = subscriber
    const affected = gap.topics.length > 0 || selection.patterns.length > 0 ? gap.topics : selection.topics
    const isExpected = await keepNothing(context, affected, {signal: stopped.signal})
    gapCheck = undefined
    if (isExpected) {
      queue.shift()
      return
    }

    const error = gapError(gap)
    close(error)
    queue.length = 0
    rejectReady(error)
    // The subscription may have ended after the gap for another reason, which the loop must not report instead.
    if (!stopped.signal.aborted) endReason = error
  }

  const iterator: AsyncIterator<Message, void> = {
    async next() {
      for (;;) {
        if (skipOutdated) queue = skipOutdated(queue)
        const [first] = queue
        if (first && 'reason' in first) {
          gapCheck ??= checkGap(first)
          await gapCheck
          continue
        }
        if (first) {
          queue.shift()
          if (!latest) givenCursor = first.id
          suspension?.taken()
          return {value: first}
        }

        space = undefined
        resumeStream()
        if (endReason) {
          // An error is thrown only once. After that, the iterator is done.
          const error = endReason
          endReason = true
          if (error !== true) throw error
          return {done: true, value: undefined}
        }

        arrival ??= new Promise((resolve) => {
          wakeIterator = () => {
            arrival = undefined
            resolve()
          }
        })
        await arrival
      }
    },
    async return() {
      unsubscribe()
      return {done: true, value: undefined}
    },
  }

  // Building the path validates the arguments now. Later, an invalid one would break the stream of all subscriptions.
  streamPath(subscriber.selection, from)

  const stopListening = onAbort(signal, unsubscribe)
  if (signal?.aborted) {
    unsubscribe()
  } else if (states.state.kind === 'closed') {
    console.warn(
      "repl: the client is closed. In React, don't close it in the cleanup of an effect: unsubscribing is enough",
    )
    subscriber.end()
  } else {
    needs?.open.add(subscriber.selection)
    transport.add(registered)
  }

  return {
    ready,
    get cursor() {
      return cursor()
    },
    unsubscribe,
    reason: () => endReason,
    [Symbol.asyncIterator]: () => iterator,
  }
}

function listsOf(target: TopicSelection): Pick<Selection, 'topics' | 'patterns'> {
  const hasPatterns = typeof target === 'object' && 'match' in target
  if (!hasPatterns) return {topics: [target].flat(), patterns: []}

  const {topics = [], match = []} = target
  return {topics: [topics].flat(), patterns: [match].flat()}
}

function warn(gap: Gap): void {
  console.warn('repl: messages are missing, and there is no onGap', gap)
}
