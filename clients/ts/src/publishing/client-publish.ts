import {stopwatch} from '../basics/clock.js'
import {UnavailableError} from '../basics/error.js'
import {LATEST_BACKOFF_MS_MAX, LATEST_RETRY_TIMEOUT_MS, PUBLISH_RETRY_TIMEOUT_MS} from '../basics/limits.js'
import {messageKey} from '../basics/random.js'
import {onAbort, throwIfAborted} from '../basics/signal.js'
import type {Acknowledgement} from '../protocol/message.js'
import {topicPath} from '../protocol/topic-path.js'
import type {ApiResponse} from '../requests/http.js'
import {request, userChanged, type Attempts} from '../requests/request.js'
import {userOf, watchUser} from '../requests/token.js'
import {checkPublishOptions, messageJson, type PublishOptions} from './outgoing-message.js'
import {
  createEndGuard,
  createQueue,
  type Batch,
  type Line,
  type Outgoing,
  type PublishContext,
  type Queue,
} from './queue.js'
import {slotTimeout} from './topic-order.js'

/** A call of `publish`. */
interface Publish extends Outgoing {
  readonly type: string | undefined
  /** Whether the retry timeout would have expired after this wait. */
  isLate(waitMs: number): boolean
  /** The only user as whom the message may be sent. It is set if the message was queued behind others. */
  user?: string | undefined
  hasUserChanged(): boolean
  /** The result of a newer publish with `latest: true`. If set, this message isn't retried, and shares that result. */
  successor?: Promise<Acknowledgement>
}

/** A topic to which the client is publishing. */
interface Destination {
  readonly topic: string
  readonly queue: Queue<Publish>
  /** The pending `latest` values, which a newer value may replace. */
  latest?: Set<Publish & Line>
  /** The last backoff, and its cause. */
  wait?: {readonly endsAt: number; readonly error: UnavailableError}
  /** When the last `Retry-After` of a 429 response expires. The default retry timeout is counted again from then. */
  notBefore?: number
}

/**
 * Creates the `publish` of a client, with a queue for each topic. Apart from their order, publishes are independent:
 * each has its own result, signal and retry timeout.
 */
export function createPublish(
  context: PublishContext,
  check: (topic: string, value: unknown) => unknown,
): (topic: string, value: unknown, options?: PublishOptions) => Promise<Acknowledgement> {
  const {clock, tokens, takeSlot} = context
  const destinations = new Map<string, Destination>()
  const guard = createEndGuard()

  const open = (topic: string): Destination => {
    const queue = createQueue<Publish>({
      topic,
      context,
      isSendable: (line, user) => !line.successor && !isOfOtherUser(line, user),
      post: (batch) => post(context, destination, batch),
      onIdle: () => destinations.delete(topic),
    })
    const destination: Destination = {topic, queue}
    destinations.set(topic, destination)
    return destination
  }

  return (topic, value, options = {}) => {
    const {latest, key = latest ? undefined : messageKey(), headers, type, end, signal} = options
    const {patienceMs = latest ? LATEST_RETRY_TIMEOUT_MS : PUBLISH_RETRY_TIMEOUT_MS} = options
    if (latest && (key || end)) throw new TypeError('latest excludes key and end')

    const json = guard(topic, end, () => {
      checkPublishOptions(value, options)
      throwIfAborted(signal)
      return messageJson({value: check(topic, value), headers, type, end})
    })

    const ageMs = stopwatch(clock)
    const existing = destinations.get(topic)
    const destination = existing ?? open(topic)
    const release = tokens.hold()
    const {presumedUser} = tokens
    const stopListening = onAbort(signal, (reason) => line.reject(reason))

    // Behind another sender, the queue makes no attempts, at which it would notice the retry timeout.
    const slot = takeSlot(topic, destination)
    const cancelTimeout = slot.earlier && clock.after(patienceMs, () => line.reject(slotTimeout()))
    void slot.earlier?.then(cancelTimeout)

    const line = destination.queue.add({
      slot,
      json,
      key,
      end,
      latest,
      type,
      isLate(waitMs) {
        const extendedDeadline = (destination.notBefore ?? -Infinity) + patienceMs
        const isExtended = patienceMs === PUBLISH_RETRY_TIMEOUT_MS && clock.now() + waitMs <= extendedDeadline
        return ageMs() + waitMs > patienceMs && !isExtended
      },
      hasUserChanged: watchUser(tokens),
      onSettled() {
        destination.latest?.delete(line)
        cancelTimeout?.()
        stopListening()
        release()
      },
    })
    if (latest) {
      destination.latest ??= new Set()
      replaceOlder(destination.latest, line)
    }

    if (existing?.wait && line.isLate(existing.wait.endsAt - clock.now())) {
      line.reject(existing.wait.error)
    } else if (existing || slot.earlier) {
      // Find out now who is publishing, since the user may change while the message waits.
      tokens.get().then(
        (token) => (line.user = userOf(token)),
        () => (line.user = presumedUser),
      )
    }
    return line.result
  }
}

function isOfOtherUser(line: Publish, user: string): boolean {
  return (line.user !== undefined && line.user !== user) || line.hasUserChanged()
}

/** Lets a `latest` value replace the pending ones of the same type. */
function replaceOlder(latest: Set<Publish & Line>, line: Publish & Line): void {
  for (const older of latest) {
    if (older.type !== line.type) continue
    if (older.isSent) older.successor = line.result
    else older.resolve(line.result)
  }
  latest.add(line)
}

/** Sends a batch with retries. Each attempt leaves out the messages that were aborted, replaced or have timed out. */
async function post(context: PublishContext, destination: Destination, batch: Batch<Publish>): Promise<ApiResponse> {
  const {topic, queue} = destination
  const {open} = batch
  const attempts: Attempts = {
    content(user) {
      for (const line of open) {
        if (line.successor) line.resolve(line.successor)
        else if (isOfOtherUser(line, user)) line.reject(userChanged())
      }
      return batch.content()
    },
    waitMs(ms, error) {
      const hasOnlyLatest = [...open].every((line) => line.latest)
      if (hasOnlyLatest && !error.retryMs) ms = Math.min(ms, LATEST_BACKOFF_MS_MAX)

      destination.wait = {endsAt: context.clock.now() + ms, error}
      if (error.status === 429 && error.retryMs) destination.notBefore = destination.wait.endsAt
      for (const line of queue.lines) if (line.isLate(ms)) line.reject(error)
      return ms
    },
    hasTime: (ms) => ![...open].some((line) => line.isLate(ms)),
  }

  try {
    return await request(context, {method: 'POST', path: topicPath(topic), ...batch.request}, attempts)
  } finally {
    for (const line of destination.latest ?? []) {
      if (!line.isSent && line.isLate(0)) line.reject(new UnavailableError('timeout', 'the value is stale'))
    }
  }
}
