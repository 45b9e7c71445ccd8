import {RefusedError, ReplError} from './error.js'
import type {ApiResponse, Origin, Request} from './http.js'
import {BATCH_CHARS_MAX, BATCH_CHARS_MIN, BATCH_GROWTH} from './limits.js'
import type {Acknowledgement} from './message.js'
import {BATCH_LINES_MAX, MESSAGE_BYTES_MAX} from './publish.js'

/** A message to publish. */
export interface Outgoing {
  /** The message without its key. */
  readonly json: string
  readonly key: string | undefined
  readonly end?: boolean | undefined
  /** Whether only the newest value matters, so that its failure leaves no hole. */
  readonly latest?: boolean | undefined
  /** Called when it is acknowledged or has failed. */
  onSettled?(): void
}

/** A message in a queue. */
export interface Line {
  /** Increases in the order of the calls. */
  readonly number: number
  readonly result: Promise<Acknowledgement>
  isSent?: boolean
  resolve(acknowledgement: Acknowledgement | Promise<Acknowledgement>): void
  reject(error: unknown): void
}

/** Lines that are sent together, unless a request with all of them times out or is rejected. */
export interface Batch<Entry> {
  /** Those that have no result yet. */
  readonly open: ReadonlySet<Entry & Line>
  /** Options for the request. Its signal aborts when no line is left. */
  readonly request: Partial<Request>
  /** What an attempt sends: the first lines that are open now. */
  content(): Partial<Request>
  /** Has the lines sent in halves if `post` fails. */
  split(): void
}

export interface QueueOptions<Entry> {
  /** Sends a batch until a node responds. */
  post(batch: Batch<Entry>): Promise<ApiResponse>
  readonly batchMax?: number
  /** Waits for more lines before the first batch. */
  linger?(): Promise<unknown>
  /** Called before lines fail because the broker hasn't stored them. */
  onError?(error: unknown): void
  onIdle(): void
}

/**
 * The publishes to one topic, stored in the order of the calls. One request is in flight, and lines that wait for it
 * form the next batch. If a line fails, so does an `end` that waits behind it.
 */
export interface Queue<Entry> {
  readonly lines: ReadonlySet<Entry & Line>
  add(entry: Entry): Entry & Line
}

export function createQueue<Entry extends Outgoing>(options: QueueOptions<Entry>): Queue<Entry> {
  const {post, batchMax = BATCH_LINES_MAX, linger, onError, onIdle} = options
  const lines = new Set<Entry & Line>()
  /** Those that end the topic, and are not sent yet. */
  const ends = new Set<Entry & Line>()
  let count = 0
  let charsMax = BATCH_CHARS_MAX
  let sending: Promise<void> | undefined
  /** Tells the batch in flight. */
  let onSettled: ((line: Entry & Line) => void) | undefined

  /** The first lines that fit a request. A final message goes alone: it may need a right that the others don't. */
  const take = (candidates: Iterable<Entry & Line>): (Entry & Line)[] => {
    const batch: (Entry & Line)[] = []
    let chars = 0
    for (const line of candidates) {
      chars += line.json.length
      if (batch[0] && (batch[0].end || line.end || chars > charsMax || batch.length >= batchMax)) break
      line.isSent = true
      ends.delete(line)
      batch.push(line)
    }
    return batch
  }

  /** Settles every line of a batch. */
  const send = async (batch: readonly (Entry & Line)[], origin?: Origin): Promise<void> => {
    const abort = new AbortController()
    const open = new Set(batch.filter((line) => lines.has(line)))
    onSettled = (line) => open.delete(line) && !open.size && abort.abort()
    let sent: (Entry & Line)[]
    const content = (): Partial<Request> => encode((sent = take(open)))
    const shrink = (since: Origin): Partial<Request> => {
      origin = since
      charsMax = sent.reduce((chars, {json}) => chars + json.length / 4, BATCH_CHARS_MIN)
      return content()
    }
    while (open.size) {
      sent = [...open]
      let isContentRejected = false
      const onContentRejected = (since: Origin | undefined): void => {
        origin = since
        isContentRejected = true
      }
      try {
        const request = {signal: abort.signal, origin, shrink, onContentRejected}
        const {status, body} = await post({open, content, request, split: () => onContentRejected(origin)})
        const {id, seq, messages} = body as Acknowledgement & {messages?: Acknowledgement[]}
        // 200 instead of 201: a duplicate of a message that is already stored.
        sent.forEach((line, n) => line.resolve(messages?.[n] ?? {id, seq, repeated: status === 200}))
        charsMax = Math.min(charsMax * BATCH_GROWTH, BATCH_CHARS_MAX)
      } catch (error) {
        if (sent[1] && isContentRejected) {
          const middle = sent.length >> 1
          for (const part of [sent.slice(0, middle), sent.slice(middle), [...open]]) await send(part, origin)
          return
        }
        onError?.(error)
        for (const line of error instanceof RefusedError || isContentRejected ? sent : open) line.reject(error)
      }
    }
  }

  const sendAll = async (): Promise<void> => {
    if (linger) await linger()
    while (lines.size) await send(take(lines))
    sending = undefined
    onIdle()
  }

  const leave = (line: Entry & Line): void => {
    if (!lines.delete(line)) return
    ends.delete(line)
    line.onSettled?.()
    onSettled?.(line)
  }

  return {
    lines,
    add(entry) {
      let resolve!: Line['resolve']
      let reject!: Line['reject']
      const line: Entry & Line = {
        ...entry,
        number: count++,
        result: new Promise((...settlers) => ([resolve, reject] = settlers)),
        resolve(acknowledgement) {
          leave(line)
          resolve(acknowledgement)
        },
        reject(error) {
          leave(line)
          reject(error)
          // Their callers could not know that they would close a topic with a hole.
          if (!line.latest) for (const other of ends) if (other.number > line.number) other.reject(error)
        },
      }
      lines.add(line)
      if (line.end) ends.add(line)
      sending ??= sendAll()
      return line
    },
  }
}

/**
 * Creates a function that returns what `encode` does. If that throws, so does an `end` of the same topic in the same
 * tick: its caller can't know of the hole yet.
 */
export function createEndGuard(): (topic: string, end: boolean | undefined, encode: () => string) => string {
  const errors = new Map<string, unknown>()
  return (topic, end, encode) => {
    if (end && errors.has(topic)) throw errors.get(topic)
    try {
      return encode()
    } catch (error) {
      errors.set(topic, error)
      queueMicrotask(() => errors.delete(topic))
      throw error
    }
  }
}

function encode(batch: readonly Outgoing[]): Partial<Request> {
  const [first, second] = batch
  if (!first) throw new ReplError('closed', 'no messages')
  const {json, key = ''} = first
  // A header would lose the quotes and spaces of a key, and can't hold every character.
  const hasHeader = !second && /^[\w-]+$/.test(key)
  const body = hasHeader ? json : batch.map(withKey).join('\n')
  return {
    headers: {
      'Content-Type': `application/${second ? 'x-ndjson' : 'json'}`,
      ...(hasHeader && {'Idempotency-Key': key}),
    },
    // No node takes a larger message, and this much gets its refusal. After a long upload, it would close the connection.
    body: second ? body : body.slice(0, MESSAGE_BYTES_MAX + 1),
    expects: 'seq',
  }
}

function withKey({json, key}: Outgoing): string {
  return key === undefined ? json : `{"key":${JSON.stringify(key)},${json.slice(1)}`
}
