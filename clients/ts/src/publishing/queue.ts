import {RefusedError, ReplError} from '../basics/error.js'
import {BATCH_CHARS_MAX, BATCH_CHARS_MIN, BATCH_GROWTH} from '../basics/limits.js'
import {abortable} from '../basics/signal.js'
import type {Acknowledgement} from '../protocol/message.js'
import type {ApiResponse, Origin, Request} from '../requests/http.js'
import type {RequestContext} from '../requests/request-context.js'
import {BATCH_LINES_MAX, MESSAGE_BYTES_MAX} from './outgoing-message.js'
import type {TakeSlot, Slot} from './topic-order.js'

/** What publishes need of their client. */
export interface PublishContext extends RequestContext {
  readonly takeSlot: TakeSlot
  /** @internal It is unset in a page, where each topic has its own requests. */
  readonly sendCombined: SendCombined | undefined
}

/** A message to publish. */
export interface Outgoing {
  /** The message as JSON, without its idempotency key. */
  readonly json: string
  readonly key: string | undefined
  readonly end?: boolean | undefined
  /** Whether only the newest value matters. If such a message fails, a final message behind it is still sent. */
  readonly latest?: boolean | undefined
  /** The message's number within an LLM response. The broker accepts each number only once per topic. */
  readonly writerSeq?: number | undefined
  /** The message's place among the publishes that reach its topic in other ways. */
  readonly slot?: Slot | undefined
  /** Called when the message is acknowledged or has failed. */
  onSettled?(): void
}

/** A queued message. It becomes one line of a batch's body. */
export interface Line {
  /** Increases in the order of the calls. */
  readonly number: number
  readonly result: Promise<Acknowledgement>
  isSent: boolean
  resolve(acknowledgement: Acknowledgement | Promise<Acknowledgement>): void
  reject(error: unknown): void
}

/** Queued messages that are sent in one request. They are split up if that request times out or is rejected. */
export interface Batch<Entry> {
  /** The messages of the batch that are still waiting for their result. */
  readonly open: ReadonlySet<Entry & Line>
  /** Options for the request. Its signal aborts when no line is left. */
  readonly request: Partial<Request>
  /** Returns the headers and body for an attempt, with as many of the `open` messages as fit. */
  content(): Partial<Request>
}

export interface QueueOptions<Entry> {
  readonly topic: string
  /** Without a context, the queue's requests are never combined with those of other topics. */
  readonly context: PublishContext | undefined
  /** Whether a message can be sent as this user. If it can't, `post` has to deal with it. */
  isSendable(line: Entry, user: string): boolean
  /** Sends a batch to the topic's route until a node responds. */
  post(batch: Batch<Entry>): Promise<ApiResponse>
  readonly batchMax?: number
  /** The signal that `post` obeys. It also ends the wait for earlier slots. */
  readonly signal?: AbortSignal | undefined
  /** Waits for more messages before the first batch. */
  linger?(): Promise<unknown>
  /** Called when a request has failed for good, before its messages are rejected. */
  onError?(error: unknown): void
  onIdle(): void
}

/**
 * @internal Sends a queue's batch, first in a request that may combine it with other topics, until each message has its
 * result.
 */
export type SendCombined = <Entry extends Outgoing>(
  context: RequestContext,
  batch: readonly (Entry & Line)[],
  options: QueueOptions<Entry>,
  queue: QueueControl<Entry>,
) => Promise<void>

/** @internal What a request to a topic's route has to know about an earlier attempt. It is empty if there was none. */
export type Resend = Pick<Request, 'origin' | 'sender' | 'failure' | 'send'>

/** @internal What a queue lets a combined request do with its batch. */
export interface QueueControl<Entry> {
  acknowledge(sent: readonly Line[], acknowledgementOf: (n: number) => Acknowledgement): void
  /** Sends a batch to the topic's route. */
  send(batch: readonly (Entry & Line)[], resend: Resend): Promise<void>
  /** Sets the function that gets each message that is acknowledged or has failed. */
  watch(listener: ((line: Line) => void) | undefined): void
}

/**
 * The publishes to one topic, stored in the order of the calls. One request is in flight, and the messages that wait
 * for it form the next batch. If a message fails, so does a final message (`end: true`) queued behind it.
 */
export interface Queue<Entry> {
  readonly lines: ReadonlySet<Entry & Line>
  add(entry: Entry): Entry & Line
}

export function createQueue<Entry extends Outgoing>(options: QueueOptions<Entry>): Queue<Entry> {
  const {context, post, batchMax = BATCH_LINES_MAX, signal, linger, onError, onIdle} = options
  const lines = new Set<Entry & Line>()
  /** The final messages (`end: true`) that have not been sent yet. Most queues never have one. */
  let ends: Set<Entry & Line> | undefined
  let count = 0
  let charsMax = BATCH_CHARS_MAX
  let sending: Promise<void> | undefined
  /** Tells the batch in flight that a message was acknowledged or has failed, so that it isn't sent again. */
  let onSettled: ((line: Entry & Line) => void) | undefined

  /**
   * Takes the first messages that fit into one request. A final message is sent alone, since ending a topic may need a
   * permission that the other messages don't.
   */
  const take = (candidates: Iterable<Entry & Line>): (Entry & Line)[] => {
    const batch: (Entry & Line)[] = []
    let chars = 0
    for (const line of candidates) {
      chars += line.json.length
      const isFull = chars > charsMax || batch.length >= batchMax
      const needsOwnRequest = batch[0]?.end || line.end
      if (batch.length > 0 && (needsOwnRequest || isFull || line.slot?.earlier)) break

      line.isSent = true
      ends?.delete(line)
      batch.push(line)
    }
    return batch
  }

  const acknowledge = (sent: readonly Line[], acknowledgementOf: (n: number) => Acknowledgement): void => {
    sent.forEach((line, n) => line.resolve(acknowledgementOf(n)))
    charsMax = Math.min(charsMax * BATCH_GROWTH, BATCH_CHARS_MAX)
  }

  /** Sends a batch to the topic's route, in several requests if necessary, until each line has its result. */
  const send = async (batch: readonly (Entry & Line)[], resend: Resend): Promise<void> => {
    let {origin, failure} = resend
    const abort = new AbortController()
    const open = new Set(batch.filter((line) => lines.has(line)))
    onSettled = (line) => {
      const wasOpen = open.delete(line)
      if (wasOpen && open.size === 0) abort.abort()
    }

    /** The messages that the latest attempt has sent. */
    let sent: (Entry & Line)[]
    const content = (): Partial<Request> => {
      sent = take(open)
      return encode(sent)
    }
    const shrink = (earlierAttempt: Origin): Partial<Request> => {
      origin = earlierAttempt
      charsMax = sent.reduce((chars, {json}) => chars + json.length / 4, BATCH_CHARS_MIN)
      return content()
    }

    while (open.size > 0) {
      sent = [...open]
      let isContentRejected = false
      const onContentRejected = (earlierAttempt: Origin | undefined): void => {
        origin = earlierAttempt
        isContentRejected = true
      }

      try {
        const request = {...resend, signal: abort.signal, origin, failure, shrink, onContentRejected}
        failure = undefined
        const {status, body} = await post({open, content, request})
        const {id, seq, messages} = body as Acknowledgement & {messages?: Acknowledgement[]}
        // The status is 200 instead of 201 if the message was already stored.
        acknowledge(sent, (n) => messages?.[n] ?? {id, seq, repeated: status === 200})
      } catch (error) {
        if (sent.length > 1 && isContentRejected) {
          const middle = Math.floor(sent.length / 2)
          const parts = [sent.slice(0, middle), sent.slice(middle), [...open]]
          for (const part of parts) await send(part, {...resend, origin, failure})
          return
        }

        onError?.(error)
        // A rejection concerns only the lines that were sent. Any other error fails the whole batch.
        const failed = error instanceof RefusedError || isContentRejected ? sent : open
        for (const line of failed) line.reject(error)
      }
    }
  }

  const watch = (listener: typeof onSettled): void => {
    onSettled = listener
  }

  const sendAll = async (): Promise<void> => {
    if (linger) await linger()
    while (lines.size > 0) {
      const [first] = lines
      const earlier = first?.slot?.earlier
      if (earlier && !signal?.aborted) await abortable(signal, earlier).catch(() => {})
      else if (context?.sendCombined)
        await context.sendCombined(context, take(lines), options, {acknowledge, send, watch})
      else await send(take(lines), {})
    }
    sending = undefined
    onIdle()
  }

  const remove = (line: Entry & Line): void => {
    if (!lines.delete(line)) return
    ends?.delete(line)
    line.slot?.leave()
    line.onSettled?.()
    onSettled?.(line)
  }

  return {
    lines,
    add(entry) {
      let resolve!: Line['resolve']
      let reject!: Line['reject']
      // The entry itself becomes the line. Copying it would cost a fifth of a publish in a combined request.
      const line: Entry & Line = Object.assign(entry, {
        number: count++,
        isSent: false,
        result: new Promise<Acknowledgement>((onResolve, onReject) => {
          resolve = onResolve
          reject = onReject
        }),
        resolve(acknowledgement) {
          remove(line)
          resolve(acknowledgement)
        },
        reject(error) {
          remove(line)
          reject(error)
          if (line.latest) return

          // A later final message fails too, or it would end a topic in which this message is missing.
          for (const end of ends ?? []) {
            if (end.number > line.number) end.reject(error)
          }
        },
      } satisfies Line)

      lines.add(line)
      if (line.end) {
        ends ??= new Set()
        ends.add(line)
      }
      sending ??= sendAll()
      return line
    },
  }
}

/**
 * Creates a wrapper for encoding messages. If `encode` throws, a final message for the same topic in the same tick
 * throws too, because its caller can't know yet that an earlier message is missing.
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
  // A single message's idempotency key goes into a header if it has only safe characters. Other keys go into the body,
  // because a header doesn't preserve quotes, spaces or arbitrary Unicode.
  const hasHeader = !second && /^[\w-]+$/.test(key)
  const body = hasHeader ? json : batch.map(withKey).join('\n')
  return {
    headers: {
      'Content-Type': `application/${second ? 'x-ndjson' : 'json'}`,
      ...(hasHeader && {'Idempotency-Key': key}),
    },
    // An oversized message is cut to just above the limit, so that the node rejects it with 413. During a longer
    // upload, the node would close the connection instead.
    body: second ? body : body.slice(0, MESSAGE_BYTES_MAX + 1),
    expects: 'seq',
  }
}

export function withKey({json, key}: Outgoing): string {
  return key === undefined ? json : `{"key":${JSON.stringify(key)},${json.slice(1)}`
}
