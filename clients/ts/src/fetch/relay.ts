import {parseJson} from '../basics/json.js'
import {createParser, type StreamEvent} from '../protocol/parser.js'
import {BEGIN_LINE, COMMENT, END_LINE, encodeEvent, INTERRUPTED} from '../protocol/sse.js'
import {createDeduplicator} from './deduplicator.js'
import {unlessSilent, type Route} from './route.js'

/** How a body ends that doesn't stop within an event: with a blank line or a comment. */
const COMPLETE_TAIL = /(\n\r?\n|\r\r|\n:.*\r?\n)$/
const TAIL_BYTES = 64

/** A body without events can't promise to mark its end. A run counts as empty only after this many of them. */
const EMPTY_BODIES_MAX = 3

/** Passes text on. Returns a promise if the reader has to catch up first. */
export type Write = (text: string) => Promise<void> | undefined

/** The data of an `error` event. It is not validated. */
interface ErrorReport {
  readonly error?: {readonly code?: unknown} | null
  readonly type?: unknown
  readonly name?: unknown
}

export interface RelayOptions {
  /** Whether to leave out the events' ids. */
  readonly hidesIds?: boolean
}

/** Writes each event of a run once, over any number of connections, until the run has ended. */
export async function relay(
  route: Route,
  firstBody: ReadableStream<Uint8Array>,
  write: Write,
  {hidesIds}: RelayOptions,
): Promise<void> {
  const deduplicator = createDeduplicator()
  /** Whether the route has promised to mark the end of the run. */
  let isEndMarked = false
  let hasEvent = false
  let emptyBodies = 0

  /** Throws if the connection ends before the run does. */
  const copy = async (body: ReadableStream<Uint8Array>): Promise<void> => {
    const isNew = deduplicator.connect()
    let text = ''
    let tail = ''
    let hasEnded = false
    let interruption: Error | undefined

    const onEvent = (event: StreamEvent): void => {
      if (hasEnded || interruption) return

      if (event.type !== 'error') {
        // The parser repeats the last id for an event that has none, which some readers would take for a duplicate.
        const id = hidesIds || event.id === deduplicator.lastEventId() ? undefined : event.id
        if (!isNew(event)) return
        hasEvent = true
        route.markProgress()
        text += encodeEvent({type: event.type === 'message' ? undefined : event.type, id, data: event.data})
        return
      }

      const {error, type, name} = Object(parseJson(event.data)) as ErrorReport
      if (error?.code === INTERRUPTED) {
        interruption = new Error(event.data)
        return
      }

      text += encodeEvent({type: event.type, data: event.data})
      // If `response` doesn't know the reader's protocol, it repeats the error without the fields for AG-UI. That event
      // is written here, since a cut connection could lose it. AG-UI's own client would reject it.
      const isFirstOfTwo = error && type === 'RUN_ERROR' && name && (isEndMarked || !hasEvent)
      if (isFirstOfTwo && !route.asksForEvents) text += encodeEvent({type: event.type, data: JSON.stringify({error})})
      // The comment makes Google's SDK throw, as in the response itself.
      text += COMMENT
      hasEnded = true
    }
    const onLine = (line: string): void => {
      isEndMarked ||= line === BEGIN_LINE
      hasEnded ||= line === END_LINE
    }
    const parse = createParser({event: onEvent, other: onLine, retry() {}})

    for await (const chunk of chunksOf(body)) {
      parse(chunk)
      tail = (tail + String.fromCharCode(...chunk.subarray(-TAIL_BYTES))).slice(-TAIL_BYTES)
      if (text) await write(text)
      text = ''
      if (interruption) throw interruption
      if (hasEnded) return
    }

    const isComplete = hasEvent ? COMPLETE_TAIL.test(tail) : ++emptyBodies >= EMPTY_BODIES_MAX
    if (isEndMarked || !isComplete) throw new Error('the response was cut')
  }

  let body = firstBody
  for (;;) {
    try {
      return await copy(body)
    } catch (failure) {
      body = await route.resume(deduplicator.lastEventId(), failure)
    }
  }
}

/** Yields the chunks of a body. Throws if its connection breaks or falls silent. */
async function* chunksOf(body: ReadableStream<Uint8Array>): AsyncGenerator<Uint8Array> {
  const reader = body.getReader()
  for (;;) {
    const {done, value} = await unlessSilent(reader.read())
    if (done) return
    yield value
  }
}
