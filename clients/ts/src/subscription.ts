import {isRollback, type Cursor} from './cursor.js'
import {ReplError} from './error.js'
import {UNREAD_MAX} from './limits.js'
import type {Transport} from './transport.js'
import type {Gap, Message} from './message.js'
import type {Needs} from './needs.js'
import {createJoiner} from './parts.js'
import {check} from './schema.js'
import {checkStartOptions, fieldsOf, streamPath, type Selection, type StartPosition} from './selection.js'
import type {PresenceSnapshot} from './presence-snapshot.js'
import {onAbort} from './signal.js'
import type {StateStore} from './state.js'
import {cursorOf, runCallback, report, type Subscriber} from './subscriber.js'
import {schemaOf, type Schemas} from './topic-map.js'

/**
 * What to subscribe to: one topic, several topics, or patterns of topic names. In a pattern, `*` matches one level of a
 * name (levels are separated by `:`), and a final `**` matches all remaining levels.
 */
export type TopicSelection<Name extends string = string, Pattern extends string = string> =
  Name | readonly Name[] | {readonly topics?: Name | readonly Name[]; readonly match: Pattern | readonly Pattern[]}

export interface SubscribeOptions {
  /**
   * Where to start. The default, `now`, starts at the time of the `subscribe` call, however long the stream takes to
   * open.
   */
  readonly from?: StartPosition
  /** Called when the subscription has missed messages, before the next message is delivered. */
  readonly onGap?: (gap: Gap) => void
  /**
   * Turns off gap reports, both to `onGap` and on the console. Use this for topics where only the newest value matters.
   */
  readonly ignoreGaps?: boolean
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
}

export interface Subscription {
  /** Resolves when all past messages that were requested have arrived. Rejects if the subscription ends first. */
  readonly ready: Promise<void>
  /** The cursor of the last message. Another subscription can continue from it with `{after: cursor}`. */
  readonly cursor: Cursor | undefined
  unsubscribe(): void
}

/** A subscription to read with `for await`. Leaving the loop unsubscribes. */
export interface MessageStream<M extends Message = Message> extends Subscription, AsyncIterable<M> {
  [Symbol.asyncIterator](): AsyncIterator<M, void>
}

/** What all subscriptions of a client share. */
export interface SubscriptionContext {
  readonly transport: Pick<Transport, 'add' | 'remove'>
  readonly states: StateStore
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

export function subscribe(
  {transport, states, needs, schemas, onGap = warn}: SubscriptionContext,
  target: TopicSelection,
  handler: ((message: Message) => void) | undefined,
  options: SubscribeOptions,
  watch?: PresenceWatch,
): MessageStream & EndState {
  checkStartOptions(options)
  const {from = 'now', signal, onError = report} = options
  const {topics = [], match = []} =
    typeof target === 'object' && 'match' in target ? target : {topics: [target as string].flat()}
  const isOneTopic = [topics].flat().length === 1 && !match.length
  /** The topics for which `onEnd` was called. The broker reports their end again after each reconnect. */
  const endedTopics = new Set<string>()
  const join = createJoiner()

  /** Unread messages. */
  const queue: Message[] = []
  /** The iterator waits on this for more messages. */
  let arrival: Promise<void> | undefined
  let wakeIterator = (): void => {}
  /** The stream waits on this for space in the queue. */
  let space: Promise<void> | undefined
  let resumeStream = (): void => {}
  let endReason: ReplError | true | undefined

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
      topics: [topics].flat(),
      patterns: [match].flat(),
      presence: watch?.presence ?? [],
      users: watch?.users ?? [],
    },
    from,
    cursor: undefined,
    after: fieldsOf(from).after,
    message(message) {
      if (endReason) return
      states.received(message)

      try {
        const whole = join(message)
        const schema = schemaOf(schemas, message.topic)
        const valid = whole && schema ? {...whole, value: check(schema, message.topic, whole.value)} : whole
        if (valid && handler) runCallback(() => handler(valid))
        else if (valid) queue.push(valid)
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
      if (!endReason && !options.ignoreGaps) (options.onGap ?? onGap)(gap)
    },
    deleted(topic) {
      endedTopics.delete(topic)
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
      resolveReady()
      options.onReady?.()
    },
    end(error) {
      if (endReason) return
      close(error ?? true)
      rejectReady(error ?? new ReplError('closed', 'the client was closed'))
      // A `for await` loop throws the error itself.
      if (error && (handler || options.onError)) onError(error)
    },
    drained() {
      if (queue.length < UNREAD_MAX || endReason) return undefined
      // A stream and its replacement may both wait, so they share the promise.
      space ??= new Promise((resolve) => (resumeStream = resolve))
      return space
    },
  }

  const close = (why: ReplError | true): void => {
    endReason ??= why
    needs?.open.delete(subscriber.selection)
    transport.remove(subscriber)
    stopListening()
    wakeIterator()
    resumeStream()
    watch?.onEnd?.()
  }

  const unsubscribe = (): void => {
    if (endReason) return
    queue.length = 0
    close(true)
    rejectReady(new ReplError('closed', 'unsubscribed'))
  }

  const iterator: AsyncIterator<Message, void> = {
    async next() {
      for (;;) {
        const value = queue.shift()
        if (value) return {value}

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
    transport.add(subscriber)
  }

  return {
    ready,
    get cursor() {
      return cursorOf(subscriber)
    },
    unsubscribe,
    reason: () => endReason,
    [Symbol.asyncIterator]: () => iterator,
  }
}

function warn(gap: Gap): void {
  console.warn('repl: messages are missing, and there is no onGap', gap)
}
