import {stopwatch} from './clock.js'
import type {Context} from './context.js'
import {RefusedError, ReplError, UnavailableError} from './error.js'
import type {Acknowledgement} from './message.js'
import {
  BATCH_LINES_MAX,
  createEndGuard,
  messageJson,
  PUBLISH_RETRY_TIMEOUT_MS,
  randomKey,
  topicPath,
} from './publish.js'
import type {PublishOptions} from './publish.js'
import {request, userChanged, type Attempts} from './request.js'
import {onAbort, throwIfAborted} from './signal.js'
import {userOf, watchUser} from './token.js'

/** Small enough to pass a slow uplink before the request times out. */
const BATCH_CHARS_MAX = 200_000

/** How long a `latest` value is retried by default. After that it is stale. */
const LATEST_RETRY_TIMEOUT_MS = 2_000

/** Longest backoff of a `latest` value, which would otherwise be stale before its next attempt. */
const LATEST_BACKOFF_MS_MAX = 500

/** A publish that is neither acknowledged nor has failed. */
interface Line {
  /** Increases in the order of the calls. */
  readonly number: number
  /** The message without its key. */
  readonly json: string
  readonly key: string | undefined
  readonly type: string | undefined
  readonly end: boolean | undefined
  readonly latest: boolean | undefined
  /** Whether it must not be tried again after this wait. */
  isLate(waitMs: number): boolean
  /** If it had to wait for others: the only user in whose name it is sent. */
  user?: string
  hasUserChanged(): boolean
  isSent?: boolean
  /** The result of the `latest` value that replaces it. */
  successor?: Promise<Acknowledgement>
  resolve(acknowledgement: Acknowledgement | Promise<Acknowledgement>): void
  reject(error: unknown): void
}

/** The publishes to one topic, in the order of the calls. */
interface Queue {
  readonly lines: Set<Line>
  /** Those that end the topic, and are not sent yet. */
  readonly ends: Set<Line>
  /** Those that a newer value replaces. */
  readonly latest: Set<Line>
  /** The last backoff, and its cause. */
  wait?: {readonly endsAt: number; readonly error: UnavailableError}
  /** The end of the last wait that a rate limit has asked for. The default retry timeout begins anew then. */
  limitedUntil?: number
  /** Called when a line has left. */
  onSettled?(line: Line): void
}

/**
 * Creates the `publish` of a client. Each topic has one request in flight, and publishes that wait for it form the next
 * batch. Apart from their order they are independent: each has its own result, signal and retry timeout.
 */
export function createOutbox(
  context: Context,
  check: (topic: string, value: unknown) => unknown,
): (topic: string, value: unknown, options?: PublishOptions) => Promise<Acknowledgement> {
  const {clock, tokens} = context
  const queues = new Map<string, Queue>()
  const guard = createEndGuard()
  let count = 0

  const sendAll = async (topic: string, queue: Queue): Promise<void> => {
    while (queue.lines.size) {
      await send(context, topic, queue, nextBatch(queue))
      for (const line of queue.latest)
        if (line.isLate(0)) line.reject(new UnavailableError('timeout', 'the value is stale'))
    }
    queues.delete(topic)
  }

  return (topic, value, options = {}) => {
    const {latest, key = latest ? undefined : randomKey(), headers, type, end, signal} = options
    const {patienceMs = latest ? LATEST_RETRY_TIMEOUT_MS : PUBLISH_RETRY_TIMEOUT_MS} = options
    if (latest && (key || end)) throw new TypeError('latest excludes key and end')
    const json = guard(topic, end, () => {
      throwIfAborted(signal)
      return messageJson({value: check(topic, value), headers, type, end})
    })
    const ageMs = stopwatch(clock)
    const queue: Queue = queues.get(topic) ?? {lines: new Set(), ends: new Set(), latest: new Set()}
    const {lines, wait} = queue
    const release = tokens.hold()
    const stopListening = onAbort(signal, (reason) => line.reject(reason))
    const leave = (): void => {
      if (!lines.delete(line)) return
      queue.ends.delete(line)
      queue.latest.delete(line)
      stopListening()
      release()
      queue.onSettled?.(line)
    }
    let line!: Line
    const result = new Promise<Acknowledgement>((resolve, reject) => {
      line = {
        number: count++,
        end,
        latest,
        type,
        json,
        key,
        isLate: (waitMs) =>
          ageMs() + waitMs > patienceMs &&
          (patienceMs !== PUBLISH_RETRY_TIMEOUT_MS ||
            clock.now() + waitMs > (queue.limitedUntil ?? -Infinity) + patienceMs),
        hasUserChanged: watchUser(tokens),
        resolve(acknowledgement) {
          leave()
          resolve(acknowledgement)
        },
        reject(error) {
          leave()
          reject(error)
          // Their callers could not know that they would close a topic with a hole.
          if (!latest) for (const other of queue.ends) if (other.number > line.number) other.reject(error)
        },
      }
    })
    if (latest) {
      for (const older of queue.latest) {
        if (older.type !== type) continue
        if (older.isSent) older.successor = result
        else older.resolve(result)
      }
      queue.latest.add(line)
    }
    lines.add(line)
    if (end) queue.ends.add(line)
    if (!queues.has(topic)) {
      queues.set(topic, queue)
      void sendAll(topic, queue)
    } else if (wait && line.isLate(wait.endsAt - clock.now())) line.reject(wait.error)
    else
      tokens.get().then(
        (token) => (line.user = userOf(token)),
        () => {},
      )
    return result
  }
}

/** A final message goes alone: it may need a right that the others don't, and waits for their results. */
function nextBatch({lines, ends}: Queue): Line[] {
  const batch: Line[] = []
  let chars = 0
  for (const line of lines) {
    chars += line.json.length
    if (batch[0] && (batch[0].end || line.end || chars > BATCH_CHARS_MAX || batch.length >= BATCH_LINES_MAX)) break
    line.isSent = true
    ends.delete(line)
    batch.push(line)
  }
  return batch
}

/** Settles every line of a batch. Each attempt has those that are still wanted. */
async function send(context: Context, topic: string, queue: Queue, batch: readonly Line[]): Promise<void> {
  const abort = new AbortController()
  const open = new Set(batch.filter((line) => queue.lines.has(line)))
  if (!open.size) return
  queue.onSettled = (line) => open.delete(line) && !open.size && abort.abort()
  let sent = batch

  const attempts: Attempts = {
    content(user) {
      for (const line of open) {
        if (line.successor) line.resolve(line.successor)
        else if (user !== (line.user ?? user) || line.hasUserChanged()) line.reject(userChanged())
      }
      const [first, second] = (sent = [...open])
      if (!first) throw new ReplError('closed', 'nothing is left to send')
      if (second) return {headers: {'Content-Type': 'application/x-ndjson'}, body: sent.map(withKey).join('\n')}
      const {json, key = ''} = first
      const headers = {'Content-Type': 'application/json'}
      // A header would lose the quotes and spaces of a key, and can't hold every character.
      return /^[\w-]+$/.test(key)
        ? {headers: {...headers, 'Idempotency-Key': key}, body: json}
        : {headers, body: withKey(first)}
    },
    beforeWait(ms, error) {
      if (ms > LATEST_BACKOFF_MS_MAX && !error.retryMs && batch.every(({latest}) => latest)) {
        ms = LATEST_BACKOFF_MS_MAX
        context.nodes.retryAll()
      }
      queue.wait = {endsAt: context.clock.now() + ms, error}
      if (error.status === 429 && error.retryMs) queue.limitedUntil = queue.wait.endsAt
      for (const line of queue.lines) if (line.isLate(ms)) line.reject(error)
      return ms
    },
  }

  try {
    const init = {method: 'POST', path: topicPath(topic), signal: abort.signal}
    const {status, body} = await request(context, init, attempts)
    const {id, seq, messages} = body as Acknowledgement & {messages?: Acknowledgement[]}
    // 200 instead of 201: a duplicate of a message that is already stored.
    sent.forEach((line, n) => line.resolve(messages?.[n] ?? {id, seq, repeated: status === 200}))
  } catch (error) {
    // A batch is refused as a whole because of one line, or because of its size, perhaps by a proxy.
    if (sent[1] && error instanceof RefusedError && (error.problem['line'] || error.status === 413)) {
      const middle = sent.length >> 1
      for (const half of [sent.slice(0, middle), sent.slice(middle)]) await send(context, topic, queue, half)
    } else for (const line of open) line.reject(error)
  }
}

function withKey({json, key}: Line): string {
  return key === undefined ? json : `{"key":${JSON.stringify(key)},${json.slice(1)}`
}
