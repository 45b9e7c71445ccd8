import {createParser} from '../protocol/parser.js'
import {createProgress, failure, membersOf, type Members, type Piece} from './progress.js'
import * as sdk from './sdk.js'

/** The chunks of an LLM response. The iterator throws if the response is incomplete. `cancel` may interrupt a read. */
export interface Source {
  readonly pieces: AsyncIterator<Piece>
  cancel(): Promise<unknown>
}

const UNFINISHED = "stops before the provider's last event"
const LATE = "the stream's first events are gone: pipe the result of stream() before any await"

/** How much stray text (text outside of any event) an error message quotes. */
const QUOTED_CHARS_MAX = 1_000

/** Matches lines that are not stray text: comments, blank lines, and `id` or `retry` fields with an invalid value. */
const HARMLESS_LINE = /^(:|\s*$|(id|retry)(:|$))/

/** Matches an unknown SSE field, which the standard allows. */
const FIELD = /^[\w-]+[:\n]/

/** Recognizes Ollama's native API, which sends lines of JSON with a `done` property instead of events. */
const OLLAMA_LINE = /"done":\s*(true|false)/

/** Reads a `Response` or an async iterable, or a promise of one. For anything else, the first read throws. */
export function openSource(given: unknown): Source {
  // An iterable is opened synchronously, because SDK helpers drop the events that precede the iteration.
  if (sdk.isValues(given)) return fromValues(given)

  const source = Promise.resolve(given).then((value): Source => {
    const opened = openStream(value)
    if (opened) return opened
    if ('ok' in Object(value)) return fromResponse(value as Response)
    throw new TypeError('pipe takes a Response or an async iterable: call the model with `stream: true`')
  })
  return {pieces: {next: async () => (await source).pieces.next()}, cancel: async () => (await source).cancel()}
}

/**
 * Opens a value if it is a stream. Throws for bytes or a wrapper of a stream, which would be published as useless JSON.
 */
function openStream(value: unknown): Source | undefined {
  const members = Object(value) as object
  if (sdk.isValues(value)) return fromValues(value)
  if ('ok' in members && 'bodyUsed' in members) return fromResponse(value as Response)

  if (ArrayBuffer.isView(value)) throw new TypeError('pipe got bytes: pass the Response, not its body')
  const stream = sdk.streamIn(members)
  if (stream) throw new TypeError(`pipe takes ${stream}`)
  return undefined
}

function fromValues(values: sdk.Values): Source {
  const iterator = values[Symbol.asyncIterator]()
  const controller = sdk.hasController(values) ? values.controller : undefined
  const isLate = controller && sdk.hasDroppedEvents(values)
  /** The nested stream being read, if the iterable yields streams, as Anthropic's tool runner does for each turn. */
  let inner: Source | undefined
  let isDone = false

  async function* read(): AsyncGenerator<Piece> {
    if (isLate) {
      await sdk.throwIfFailed(values)
      throw failure(LATE)
    }

    const progress = createProgress()
    let first: Members | undefined
    let last: Members = {}
    for (;;) {
      const next = await iterator.next()
      if (next.done) break

      inner = openStream(next.value)
      if (inner) {
        for (;;) {
          const piece = await inner.pieces.next()
          if (piece.done) break
          yield piece.value
        }
        continue
      }

      const value = controller ? sdk.withoutLaterContent(values, next.value) : next.value
      first ??= Object(value) as Members
      if (controller && sdk.beginsLate(values, first)) throw failure(LATE)

      last = sdk.interpret(values, first, Object(value) as Members)
      // OpenAI's SDK yields the `error` event of the Responses API, and doesn't throw.
      if (controller && last.type === 'error') throw failure(last.message ?? value)
      const type = typeof last.type === 'string' && sdk.dropsNames(values, first) ? last.type : undefined
      const stored = sdk.withoutHttpDetails(sdk.withoutHelpers(sdk.withoutException(values, first, value)))
      yield* progress.follow({value: stored, type}, last)
    }

    isDone = true
    if (controller) await sdk.throwIfFailed(values)
    // The streams of OpenAI and Anthropic end without an error when they are aborted.
    const isAborted = controller?.signal.aborted
    if (isAborted && !first) throw failure('the answer was aborted')

    if (sdk.mayBeLast(last) && !isAborted) progress.markDone()
    progress.checkErrors()
    const advice = last.choices ? ': if the provider never sends a finish_reason, pipe asResponse()' : ''
    if (progress.isUnfinished()) throw failure(`the stream ${UNFINISHED}${advice}`)
  }

  const cancel = async (): Promise<unknown> => {
    if (!isDone && !sdk.isBranch(values, iterator)) sdk.abort(values)
    return Promise.all([inner?.cancel(), !isDone && iterator.return?.()])
  }
  return {pieces: read(), cancel}
}

function fromResponse({ok, status, body, bodyUsed}: Response): Source {
  const reader = body?.getReader()

  async function* read(): AsyncGenerator<Piece> {
    // The body is not quoted: a provider's refusal may contain a part of the API key.
    if (!ok) throw failure(`the response has the status ${status}`)
    if (bodyUsed) throw failure('the response was already read')

    /** The parsed events, each with the stray text that preceded it. */
    const events: {type: string; data: string; stray: string}[] = []
    let stray = ''
    const parse = createParser({
      event({type, data}) {
        events.push({type, data, stray})
        stray = ''
      },
      other(line) {
        if (!HARMLESS_LINE.test(line)) stray = `${stray}${line}\n`.slice(0, QUOTED_CHARS_MAX)
      },
      retry() {},
    })
    const progress = createProgress()
    let isEmpty = true
    for (;;) {
      const chunk = (await reader?.read())?.value
      if (!chunk) break

      parse(chunk)
      for (const {type, data, stray} of events.splice(0)) {
        if (stray && !FIELD.test(stray)) throw strayTextError(stray)
        isEmpty = false
        yield* progress.follow({value: data, type: type === 'message' ? undefined : type}, membersOf(data))
      }
    }

    // Detect truncation by feeding the parser an empty event. If the response stopped in the middle of an event, the
    // leftover text becomes part of that event, which is then no longer empty.
    parse(new TextEncoder().encode(' \ndata\n\n'))
    const [rest] = events
    if (rest?.stray) throw isEmpty ? notEventStream(rest.stray) : strayTextError(rest.stray)
    progress.checkErrors()
    if (rest?.data !== '' || rest.type !== 'message') throw failure('the response stops within an event')
    if (progress.isUnfinished()) throw failure(`the response ${UNFINISHED}`)
  }

  return {pieces: read(), cancel: async () => reader?.cancel()}
}

function notEventStream(text: string): Error {
  const advice = OLLAMA_LINE.test(text)
    ? "Ollama's /v1/chat/completions"
    : '`stream: true`, or toUIMessageStreamResponse()'
  return failure(`the response has no events: use ${advice}`)
}

/** The error for stray text. Gemini reports errors as JSON outside of any event, and proxies insert error pages. */
function strayTextError(text: string): Error {
  return failure(`the response has text that is no event: ${text.trim()}`)
}
