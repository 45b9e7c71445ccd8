import {RefusedError, type ReplError, type UnavailableError} from '../basics/error.js'
import {parseJson} from '../basics/json.js'
import {checkOptions} from '../basics/known-options.js'
import {abortable, sleep} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import type {Context} from '../client/context.js'
import {contextOf} from '../client/internals.js'
import {isCursor, type Cursor} from '../protocol/cursor.js'
import type {Message} from '../protocol/message.js'
import type {StreamEvent} from '../protocol/parser.js'
import {createJoiner, partOf} from '../protocol/parts.js'
import {INTERRUPTED} from '../protocol/sse.js'
import {topicPath} from '../protocol/topic-path.js'
import {request} from '../requests/request.js'
import {retry} from '../requests/retry.js'
import {connect, type Connection} from '../streams/connection.js'
import {parse} from '../streams/dispatcher.js'
import {createFormat, type Format} from './format.js'
import {memberText} from './member-text.js'
import {isRunError, WRITER_FAILED} from './progress.js'

/** The connection is paused when the response's body has this many unread bytes. */
const UNREAD_BYTES_MAX = 64 * 1024

/** The headers that a node sends. They keep nginx and compression middleware from buffering the response. */
const HEADERS = {
  'Content-Type': 'text/event-stream',
  'Cache-Control': 'no-store, no-transform',
  'X-Accel-Buffering': 'no',
}

/** The heartbeat interval. `Bun.serve` closes a response after 10 s of silence, which it measures in steps of 4 s. */
const HEARTBEAT_MS = 5_000

/** If a topic has no message after this long, a second connection watches whether its publisher ever starts. */
const WRITER_WAIT_MS = 1_000

/** The page size for finding a topic's last event, which any number of heartbeats may follow. */
const NEWEST_PAGE_SIZE = 10

const INCOMPLETE = 'topic-incomplete'

/** Options of {@link response}. */
export interface ResponseOptions {
  /**
   * The id of the last event that the reader has. Pass the request's `Last-Event-ID` header unchecked: a text that
   * isn't an event id gets the status 400. Default: the response begins with the topic's first event.
   */
  readonly after?: string | null | undefined
  /** Aborts the response and its body, as with `fetch`. */
  readonly signal?: AbortSignal | null | undefined
  /** The retry timeout while no node responds, in milliseconds. Default 30,000. */
  readonly patienceMs?: number | undefined
}

/** Which messages a response has. */
interface Selection {
  readonly topic: string
  /** The last event that the reader already has. */
  readonly resumedAt: Cursor | undefined
}

/** Where the text of a raw stream goes. */
interface Output {
  /** Returns a promise if the reader has to catch up first. */
  write(text: string): Promise<void> | undefined
  readonly format: Format
  readonly signal: AbortSignal
}

/**
 * Reads a topic as one `Response` in the broker's raw format: Server-Sent Events whose data is just the message value,
 * as an LLM provider sends them. Return the response from the function that you pass as an LLM SDK's `fetch` option, or
 * from a route handler. The response has its own connection, which fails over to other nodes and renews its token.
 *
 * The body ends without an error only after the topic's final message. Otherwise its last event is an error, which
 * the clients of the AI SDK, AG-UI, TanStack AI and LangGraph get in their own protocols. If the stream can't be opened
 * at all, the body is a JSON problem document (RFC 9457). The HTTP status is then that of the broker's rejection, or
 * 503 if the broker can't be reached.
 *
 * @throws The signal's abort reason.
 */
export async function response(
  client: Pick<Client, 'onState'>,
  topic: string,
  options: ResponseOptions = {},
): Promise<Response> {
  checkOptions('response', options, ['after', 'signal', 'patienceMs'])
  const {after, signal, patienceMs = 30_000} = options
  const context = contextOf(client)
  if (!context) throw new TypeError('response needs a client of createClient or createSharedClient')

  const selection = {topic, resumedAt: after || undefined}
  const utf8 = new TextEncoder()
  const format = createFormat(!!after)
  const abort = new AbortController()
  let resume = (): void => {}
  let controller!: ReadableStreamDefaultController<Uint8Array>
  const body = new ReadableStream<Uint8Array>(
    {
      start(started) {
        controller = started
      },
      pull: () => resume(),
      cancel: () => abort.abort(),
    },
    {highWaterMark: UNREAD_BYTES_MAX, size: ({length}) => length},
  )

  return new Promise((resolve, reject) => {
    let opened: Response | undefined
    let cancelHeartbeat = (): void => {}
    const enqueue = (text: string): void => {
      controller.enqueue(utf8.encode(text))
      cancelHeartbeat()
      cancelHeartbeat = context.clock.after(HEARTBEAT_MS, () => {
        if (!abort.signal.aborted) enqueue(format.heartbeat())
      })
    }

    const write: Output['write'] = (text) => {
      enqueue(text)
      opened ??= new Response(body, {headers: HEADERS})
      resolve(opened)
      return Number(controller.desiredSize) > 0 ? undefined : new Promise((resolve) => (resume = resolve))
    }

    const output = {write, format, signal: abort.signal}
    const copied = copyToEnd(context, selection, patienceMs, output).catch((error: ReplError) => {
      if (abort.signal.aborted) throw error
      const isRefusal = error instanceof RefusedError
      if (!isRefusal) console.warn(`repl: the response of ${topic} was interrupted:`, error)

      const {status, problem} = isRefusal ? error : interrupted(error)
      const json = {...problem, message: `${problem['detail'] ?? error.message}`}
      if (opened) void write(format.error(json))
      else resolve(new Response(JSON.stringify(json), {status, headers: {'Content-Type': 'application/problem+json'}}))
    })

    abortable(signal ?? undefined, copied)
      .then(() => controller.close())
      .catch((reason: unknown) => {
        abort.abort()
        controller.error(reason)
        reject(reason)
      })
      .finally(() => cancelHeartbeat())
  })
}

/** Resolves when a topic has a final message that reports no failure. Rejects if the topic is incomplete. */
export function untilEnded(context: Context, topic: string, signal: AbortSignal): Promise<void> {
  const output = {write: () => undefined, format: createFormat(false), signal}
  return copy(context, {topic, resumedAt: undefined}, Infinity, output)
}

/** Writes the events of a response, and the comment that ends it. Throws if it is incomplete. */
async function copyToEnd(context: Context, selection: Selection, patienceMs: number, output: Output): Promise<void> {
  const {topic, resumedAt} = selection
  const {write, format, signal} = output
  if (resumedAt && !isCursor(resumedAt)) {
    throw problem(400, 'invalid-cursor', 'Invalid cursor', {detail: 'The id of the last event is invalid.'})
  }

  try {
    await copy(context, selection, patienceMs, output)
  } catch (error) {
    if ((error as ReplError).code !== INCOMPLETE || format.hasEvent()) throw error

    // This response has no event. The stored ones show the reader's protocol, and whether it already has the last one.
    const newest = await newestMessages(context, topic, patienceMs, signal)
    format.setSample(newest.find(({end}) => !end))
    if (!newest.some((message) => message.id === resumedAt && isLastEvent(message))) throw error
  }

  const end = format.end()
  if (end) void write(end)
}

function isLastEvent(message: Message): boolean {
  return message.end ? !message.headers['repl.end'] : isRunError(message)
}

/** Returns a topic's last messages, newest first and back to its last event, or none if the topic is gone. */
async function newestMessages(
  context: Context,
  topic: string,
  patienceMs: number,
  signal: AbortSignal,
): Promise<Message[]> {
  const newest: Message[] = []
  let before: string | undefined
  do {
    const query = new URLSearchParams({reverse: 'true', limit: `${NEWEST_PAGE_SIZE}`, ...(before && {before})})
    const path = `${topicPath(topic)}/messages?${query}`
    const page = await request(context, {path, expects: 'messages', patienceMs, signal}).then(
      ({body}) => (body as {messages: Message[]}).messages,
      (error: unknown) => (error instanceof RefusedError ? [] : Promise.reject(error)),
    )
    newest.push(...page.filter((message) => !isUnfinishedPart(message)))
    before = page.at(-1)?.id
  } while (before && newest.every(({end}) => end))
  return newest
}

function isUnfinishedPart(message: Message): boolean {
  const [number, count] = partOf(message)
  return number !== count
}

/**
 * Writes a topic's messages up to the final one. It doesn't request `format=raw`, which signals the topic's end only by
 * ending the response, because some proxies make a broken connection look the same.
 */
async function copy(context: Context, selection: Selection, patienceMs: number, output: Output): Promise<void> {
  const {topic, resumedAt} = selection
  const {write, format, signal} = output
  const {clock, nodes, tokens, needs, backoffMs, user} = context
  const join = createJoiner(String)
  let after = resumedAt ?? 'earliest'
  let hasEnded = false
  let connection: Connection | undefined
  /** When the current outage began. */
  let failedAt: number | undefined

  const attempt = async (url: string, token: string | undefined, markHealthy: () => void): Promise<void> => {
    /** The output for the events of the current chunk. It is `undefined` before the connection's first event. */
    let text: string | undefined
    let failure: RefusedError | undefined
    let stopWatching = (): void => {}

    const event = ({type, data, id}: StreamEvent): void => {
      if (hasEnded || failure) return
      text ??= ''

      if (!type.startsWith('repl.')) {
        stopWatching()
        const message = parse(data) as Message
        const reason = message.end && message.headers['repl.end']
        try {
          const whole = join(withOriginalText(message, data))
          if (reason) failure = incomplete(reason, reason === 'idle' ? 'The writer fell silent.' : message.value)
          else if (whole) text += format.event(whole)
        } catch {
          failure = incomplete('gap', 'Messages are missing.')
        }
        after = id
        hasEnded = !!message.end
      } else if (type === 'repl.gap' || type === 'repl.end') {
        failure = incomplete('gap', 'Messages are missing.')
      } else if (type === 'repl.topic') {
        failure = incomplete('deleted', 'The topic was deleted.')
      } else if (type === 'repl.move') {
        nodes.avoid(url)
      } else if (type === 'repl.auth') {
        tokens.invalidate(token)
        connection?.close()
      }
    }

    const drained = (): Promise<void> | undefined => {
      if (text === undefined || signal.aborted) return undefined
      markHealthy()
      failedAt = undefined

      const drained = write(text || format.heartbeat())
      text = ''
      if (failure) throw failure
      if (hasEnded) connection?.close()
      return drained
    }

    const path = `${topicPath(topic)}/sse?${new URLSearchParams({after, ...(user && {as: user})})}`
    connection = connect(context, url, path, token, {event, drained})
    if (after === 'earliest') {
      stopWatching = watchForWriter(context, url, path, token, () => {
        failure = incomplete('idle', 'Nothing was published.')
        connection?.close()
      })
    }

    await connection.ended.finally(stopWatching).catch((error: UnavailableError) => {
      // The topic has ended at the cursor or before it.
      if (error.status !== 204) throw error
      failure = incomplete('gap', 'Messages are missing.')
    })
    if (failure) throw failure
  }

  const pause = (ms: number, error: ReplError): Promise<void> => {
    failedAt ??= clock.now()
    if (clock.now() + ms - failedAt > patienceMs) throw error
    return sleep(clock, ms, signal)
  }

  const disconnect = (): void => connection?.close()
  signal.addEventListener('abort', disconnect)
  const need = {topics: [topic]}
  needs?.open.add(need)
  const release = tokens.hold()
  const stopListening = tokens.listen(disconnect)
  try {
    for (;;) {
      await retry(context, {attempt, pause, signal})
      if (hasEnded) return
      // The token has expired, or was revoked or replaced. Wait briefly, to avoid a busy loop if that keeps happening.
      await sleep(clock, backoffMs(0), signal)
    }
  } finally {
    stopListening()
    needs?.open.delete(need)
    release()
  }
}

/**
 * Calls `onMissing` if nothing is published within the `endAfterSeconds` of the topic's policy. The topic doesn't exist
 * then, so it gets no final message, and only a raw stream reports the timeout. Returns a function that stops watching.
 */
function watchForWriter(
  context: Context,
  url: string,
  path: string,
  token: string | undefined,
  onMissing: () => void,
): () => void {
  let raw: Connection | undefined
  const stop = (): void => {
    cancel()
    raw?.close()
    raw = undefined
  }

  /** Only the first event matters, since the main connection delivers the messages. */
  const event = ({type, data}: StreamEvent): void => {
    const isIdle = type === 'error' && Object(parseJson(data)).error?.reason === 'idle'
    if (raw && isIdle) onMissing()
    stop()
  }

  const cancel = context.clock.after(WRITER_WAIT_MS, () => {
    raw = connect(context, url, `${path}&format=raw`, token, {event, drained: () => undefined})
    raw.ended.catch(() => {})
  })
  return stop
}

/** Replaces a message's value by its JSON text as it was published, since parsing rounds large numbers. */
function withOriginalText(message: Message, json: string): Message {
  const isExact = typeof message.value === 'string' || message.value === null
  return isExact ? message : {...message, value: memberText(json, 'value')}
}

function incomplete(reason: string, cause: unknown): RefusedError {
  const detail = typeof cause === 'string' ? cause : WRITER_FAILED
  return problem(410, INCOMPLETE, 'The topic is incomplete', {reason, detail})
}

/** The error's message is not for readers: it may have a node's address, or what the `token` function has thrown. */
function interrupted({code}: ReplError): RefusedError {
  return problem(503, INTERRUPTED, 'The stream was interrupted', {reason: code, detail: "The broker can't be reached."})
}

function problem(status: number, code: string, title: string, members: object): RefusedError {
  return new RefusedError(status, {type: `urn:repl:problem:${code}`, title, status, code, ...members})
}
