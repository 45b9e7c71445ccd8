import {systemClock} from '../basics/clock.js'
import {ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {PUBLISH_RETRY_TIMEOUT_MS} from '../basics/limits.js'
import {messageKey} from '../basics/random.js'
import {sleep} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import {contextOf, unwrappedContextOf} from '../client/internals.js'
import type {Acknowledgement} from '../protocol/message.js'
import type {InputOf, TopicMap, TopicOf} from '../protocol/topic-map.js'
import {topicPath} from '../protocol/topic-path.js'
import {
  BATCH_LINES_MAX,
  MESSAGE_OPTION_NAMES,
  messageJson,
  type MessageOptions,
  type PublishOptions,
} from '../publishing/outgoing-message.js'
import {createEndGuard, createQueue, type Batch, type Outgoing, type Queue} from '../publishing/queue.js'
import type {ApiResponse} from '../requests/http.js'
import {userChanged} from '../requests/request.js'
import {watchSignIn, watchUser} from '../requests/token.js'

/** Options of a publisher. */
export interface PublisherOptions {
  /** Maximum number of messages in a batch, 1 to 1,000. Default 1,000. */
  readonly batchMax?: number
  /**
   * How long to collect messages for a batch, in milliseconds. With the default of 0, a batch collects the messages
   * that are published in the same tick of the event loop.
   */
  readonly lingerMs?: number
  /**
   * Maximum number of queued messages. When the queue is full, `publish` rejects with the error `queue-full`. Default
   * 100,000.
   */
  readonly queueMax?: number
  /**
   * The retry timeout for a batch, in milliseconds. Default: nine minutes, since the broker detects duplicates for ten
   * minutes.
   */
  readonly patienceMs?: number
  /** Aborts unacknowledged publishes. The messages may be stored anyway. */
  readonly signal?: AbortSignal
  /**
   * Use this for messages that belong together, such as the chunks of an LLM response. After a message has failed, all
   * later publishes and `flush` reject with its error, so no message is missing from the middle of the topic. By
   * default, later publishes continue after a failure, except for a final message (`end: true`) that is already queued.
   */
  readonly stopOnFailure?: boolean
}

/**
 * Publishes many messages to one topic, in order. Messages that you publish while a batch is being sent form the next
 * batch. Each message is stored once.
 */
export interface Publisher<Value = unknown> {
  /** Resolves when the message is on the disks of a majority of nodes. */
  publish(value: Value, options?: MessageOptions): Promise<Acknowledgement>
  /**
   * Resolves when every message is either acknowledged or has failed. With `stopOnFailure`, the promise rejects if any
   * message has failed.
   */
  flush(): Promise<void>
}

interface Publish extends Outgoing {
  readonly hasUserChanged: (() => boolean) | undefined
  /** Whether the message was queued after the `refreshToken` call that announced the current user. */
  readonly followsSignIn?: (() => boolean) | undefined
}

interface PublisherQueue extends Queue<Publish> {
  /** The error that has stopped the queue, if `stopOnFailure` is set. */
  failure?: {readonly error: unknown}
  /** Resolves when every message is acknowledged or has failed. Rejects if the queue has stopped. */
  flush(): Promise<void>
}

/** Creates a publisher for one topic. */
export function createPublisher<Map extends TopicMap, Name extends TopicOf<Map>>(
  client: Client<Map>,
  topic: Name,
  options: PublisherOptions = {},
): Publisher<InputOf<Map, Name>> {
  checkOptions('createPublisher', options, [
    'batchMax',
    'lingerMs',
    'queueMax',
    'patienceMs',
    'signal',
    'stopOnFailure',
  ])
  const {queueMax = 100_000, stopOnFailure} = options
  const {tokens, takeSlot} = contextOf(client) ?? {}
  const guard = createEndGuard()
  const queue = createPublisherQueue(client, topic, options)

  return {
    publish(value, options = {}) {
      if (queue.failure) return Promise.reject(queue.failure.error)
      try {
        const {key = messageKey(), headers, type, end, latest} = options as PublishOptions
        if (latest) throw new TypeError('latest: use client.publish')

        const json = guard(topic, end, () => {
          checkOptions('publisher.publish', options, MESSAGE_OPTION_NAMES)
          if (isFull(queue, queueMax)) throw new ReplError('queue-full', `${queueMax} messages are already queued`)
          return messageJson({value: client.check(topic, value), headers, type, end})
        })
        const hasUserChanged = tokens && watchUser(tokens)
        const followsSignIn = tokens && watchSignIn(tokens)
        const slot = takeSlot?.(topic, queue)
        return queue.add({json, key, end, hasUserChanged, followsSignIn, slot}).result
      } catch (error) {
        if (stopOnFailure) queue.failure = {error}
        return Promise.reject(error)
      }
    },
    flush: queue.flush,
  }
}

/** Creates a publisher's queue. */
export function createPublisherQueue(
  client: Pick<Client, 'request' | 'onState'>,
  topic: string,
  {
    batchMax = BATCH_LINES_MAX,
    lingerMs = 0,
    patienceMs = PUBLISH_RETRY_TIMEOUT_MS,
    signal,
    stopOnFailure,
  }: PublisherOptions,
): PublisherQueue {
  if (!(batchMax > 0)) throw new RangeError(`batchMax is ${batchMax}, not 1 to 1,000`)
  const flushes: (() => void)[] = []

  const post = async (batch: Batch<Publish>): Promise<ApiResponse> => {
    const {open, content, request} = batch
    const [first] = open
    const isOfPreviousUser = (): boolean => [...open].some((line) => line.hasUserChanged?.())

    try {
      if (isOfPreviousUser()) throw userChanged()
      const path = topicPath(topic) + (first?.writerSeq ? `?writerSeq=${first.writerSeq}` : '')
      return await client.request({
        method: 'POST',
        path,
        ...request,
        ...content(),
        signal,
        patienceMs,
        isOfPreviousUser,
      })
    } catch (error) {
      if (error instanceof ReplError && error.code === 'user-changed') {
        const sizeBefore = open.size
        rejectPreviousUser(error)
        const hadBothUsers = open.size > 0 && open.size < sizeBefore
        if (hadBothUsers && !stopOnFailure) return post(batch)
      }
      throw error
    }
  }

  /** Rejects every queued message that is not known to be the current user's. */
  const rejectPreviousUser = (error: ReplError): void => {
    for (const line of lines) {
      const isOfCurrentUser = line.followsSignIn?.() && !line.hasUserChanged?.()
      if (!isOfCurrentUser) line.reject(error)
    }
  }

  const {lines, add} = createQueue<Publish>({
    topic,
    context: unwrappedContextOf(client),
    isSendable: (line) => !line.hasUserChanged?.(),
    batchMax: Math.min(batchMax, BATCH_LINES_MAX),
    signal,
    linger: async () => lingerMs > 0 && sleep(systemClock, lingerMs, signal).catch(() => {}),
    post,
    onError(error) {
      if (!stopOnFailure) return
      queue.failure = {error}
      for (const line of lines) line.reject(error)
    },
    onIdle() {
      for (const resolve of flushes.splice(0)) resolve()
    },
  })

  const queue: PublisherQueue = {
    lines,
    add,
    async flush() {
      if (lines.size > 0) await new Promise<void>((resolve) => flushes.push(resolve))
      if (queue.failure) throw queue.failure.error
    },
  }
  return queue
}

/** Whether at least `queueMax` messages are unsent. The messages in flight are at the front of the queue. */
function isFull({lines}: PublisherQueue, queueMax: number): boolean {
  let unsent = lines.size
  for (const {isSent} of lines) {
    if (!isSent || unsent < queueMax) break
    unsent--
  }
  return unsent >= queueMax
}
