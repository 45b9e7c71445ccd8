import {ReplError} from './error.js'
import {createParser, type StreamEvent} from './parser.js'
import {createProgress, type Members} from './progress.js'

/** What `pipe` publishes as one message, or in parts. */
export interface Piece {
  readonly value: unknown
  readonly type?: string | undefined
}

/** The pieces of an answer. They throw unless it is whole. `cancel` may be called while they wait. */
export interface Source {
  readonly pieces: AsyncIterator<Piece>
  cancel(): Promise<unknown>
}

/** The streams of the SDKs of OpenAI and Anthropic have a `controller`. */
type Values = AsyncIterable<unknown> & {readonly controller?: Partial<AbortController>}

const UNFINISHED = "stops before the provider's last event"

/** Reads a `Response` or an async iterable, or a promise of one. Anything else fails at the first piece. */
export function openSource(given: unknown): Source {
  // Not after a tick: the helpers of SDKs drop the events that come before somebody iterates.
  if (Symbol.asyncIterator in Object(given)) return fromValues(given as Values)
  const source = Promise.resolve(given).then((value): Source => {
    const members = Object(value) as object
    if (Symbol.asyncIterator in members) return fromValues(value as Values)
    if ('toUIMessageStreamResponse' in members) throw new TypeError('pipe takes result.toUIMessageStreamResponse()')
    if ('ok' in members) return fromResponse(value as Response)
    throw new TypeError('pipe takes a Response or an async iterable: call the model with `stream: true`')
  })
  return {pieces: {next: async () => (await source).pieces.next()}, cancel: async () => (await source).cancel()}
}

function fromValues(values: Values): Source {
  const iterator = values[Symbol.asyncIterator]()
  const controller = values.controller?.signal && values.controller
  /** An application's own generator may be empty, or pass on only some of a provider's events. */
  const isOfSdk = !!controller || 'getReader' in values

  async function* read(): AsyncGenerator<Piece> {
    const progress = createProgress()
    let isEmpty = true
    let isNamed = false
    for (let next; !(next = await iterator.next()).done; isEmpty = false) {
      const value = 'finalMessage' in values ? withoutLaterContent(next.value) : next.value
      if (ArrayBuffer.isView(value)) throw new TypeError('pipe got bytes: pass the Response, not its body')
      const members: Members = isOfSdk && typeof value === 'object' ? (value ?? {}) : {}
      // Anthropic's SDK drops the names of events, and skips events without one.
      isNamed ||= members.type === 'message_start' && 'message' in members
      const cause = progress.follow(members.choices?.[0]?.delta ? members : {...members, choices: null})
      yield {value, type: isNamed && !cause && typeof members.type === 'string' ? members.type : undefined}
      if (cause !== undefined) throw failure(cause)
    }
    // The AI SDK's `textStream` ends quietly after an error.
    if (isEmpty && isOfSdk)
      throw failure('the stream is empty: to see why, pipe asResponse() or toUIMessageStreamResponse()')
    if (progress.isUnfinished()) throw failure(`the stream ${UNFINISHED}`)
  }

  const cancel = async (): Promise<unknown> => {
    // A generator only returns at its next value.
    controller?.abort?.()
    return iterator.return?.()
  }
  return {pieces: read(), cancel}
}

/** Anthropic's `messages.stream()` collects the answer in its first event, so readers would get the beginning twice. */
function withoutLaterContent(event: unknown): unknown {
  const {type, message} = Object(event) as {type?: unknown; message?: object}
  return type === 'message_start' ? {type, message: {...message, content: []}} : event
}

function fromResponse({ok, status, body}: Response): Source {
  const reader = body?.getReader()

  async function* read(): AsyncGenerator<Piece> {
    // The body is not quoted: a provider's refusal may contain a part of the API key.
    if (!ok) throw failure(`the response has the status ${status}`)
    const events: StreamEvent[] = []
    const parse = createParser({event: (event) => events.push(event), retry() {}})
    const progress = createProgress()
    let isEmpty = true
    for (let chunk; (chunk = (await reader?.read())?.value);) {
      parse(chunk)
      for (const {type, data} of events.splice(0)) {
        const members = membersOf(data)
        // OpenAI reports an error by a member.
        if (type === 'error' || (type === 'message' && members.error)) throw failure(data)
        isEmpty = false
        yield {value: data, type: type === 'message' ? undefined : type}
        const cause = progress.follow(members, type, data)
        if (cause !== undefined) throw failure(cause)
      }
    }
    if (isEmpty) throw failure('the response has no events: use `stream: true`, or toUIMessageStreamResponse()')
    // An empty event only comes out unchanged if the parser holds no part of another.
    parse(new TextEncoder().encode('data\n\n'))
    if (events[0]?.data !== '' || events[0].type !== 'message') throw failure('the response stops within an event')
    if (progress.isUnfinished()) throw failure(`the response ${UNFINISHED}`)
  }

  return {pieces: read(), cancel: async () => reader?.cancel()}
}

function membersOf(data: string): Members {
  try {
    return Object(JSON.parse(data)) as Members
  } catch {
    return {}
  }
}

function failure(message: string): ReplError {
  return new ReplError('source-failed', message)
}
