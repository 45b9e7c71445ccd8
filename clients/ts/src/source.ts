import {ReplError} from './error.js'
import {createParser, type StreamEvent} from './parser.js'
import {createProgress, type Members} from './progress.js'
import * as sdk from './sdk.js'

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

const UNFINISHED = "stops before the provider's last event"
const LATE = "the stream's first events are gone: pipe the result of stream() before any await"

/** Reads a `Response` or an async iterable, or a promise of one. Anything else fails at the first piece. */
export function openSource(given: unknown): Source {
  // Not after a tick: the helpers of SDKs drop the events that come before somebody iterates.
  if (Symbol.asyncIterator in Object(given)) return fromValues(given as sdk.Values)
  const source = Promise.resolve(given).then((value): Source => {
    const members = Object(value) as object
    if (Symbol.asyncIterator in members) return fromValues(value as sdk.Values)
    if ('toUIMessageStreamResponse' in members) throw new TypeError('pipe takes result.toUIMessageStreamResponse()')
    if ('ok' in members) return fromResponse(value as Response)
    if ('partialObjectStream' in members) throw new TypeError('pipe takes result.partialObjectStream')
    if ('data' in members && 'response' in members) throw new TypeError('pipe takes the `data` of withResponse()')
    throw new TypeError('pipe takes a Response or an async iterable: call the model with `stream: true`')
  })
  return {pieces: {next: async () => (await source).pieces.next()}, cancel: async () => (await source).cancel()}
}

function fromValues(values: sdk.Values): Source {
  if (sdk.isOfSdk(values)) return fromSdk(values)
  const iterator = values[Symbol.asyncIterator]()

  /** An application's own values may be none, or only some of a provider's events. */
  async function* read(): AsyncGenerator<Piece> {
    for (let next; !(next = await iterator.next()).done;) {
      if (ArrayBuffer.isView(next.value)) throw new TypeError('pipe got bytes: pass the Response, not its body')
      yield {value: next.value}
      // The AI SDK's `createUIMessageStream` returns a plain stream.
      const {type, errorText} = Object(next.value) as Members
      if ('getReader' in values && type === 'error' && errorText) throw failure(`${errorText}`)
    }
  }

  return {pieces: read(), cancel: async () => iterator.return?.()}
}

function fromSdk(values: sdk.Values): Source {
  const iterator = values[Symbol.asyncIterator]()
  const isLate = sdk.hasDroppedEvents(values)

  async function* read(): AsyncGenerator<Piece> {
    if (isLate) {
      await sdk.throwIfFailed(values)
      throw failure(LATE)
    }
    const progress = createProgress()
    let last: Members | undefined
    let isNamed = false
    for (let next; !(next = await iterator.next()).done;) {
      const value = sdk.withoutLaterContent(values, next.value)
      const members = Object(value) as Members
      if (!last && sdk.beginsLate(values, members)) throw failure(LATE)
      last = members
      // Anthropic's SDK drops the names of events, and skips events without one.
      isNamed ||= members.type === 'message_start' && 'message' in members
      // From the AI SDK, `choices` would be those of an application's object.
      const cause = progress.follow(values.controller ? members : {...members, choices: null})
      yield {value, type: isNamed && !cause && typeof members.type === 'string' ? members.type : undefined}
      // OpenAI's SDK yields the `error` event of the Responses API, and doesn't throw.
      if (values.controller && members.type === 'error') throw failure(`${members.message ?? JSON.stringify(value)}`)
      if (cause !== undefined) throw failure(cause)
    }
    await sdk.throwIfFailed(values)
    // The AI SDK's `textStream` ends quietly after an error.
    if (!last) throw failure('the stream is empty: to see why, pipe asResponse() or toUIMessageStreamResponse()')
    if (sdk.mayBeLast(last) && !values.controller?.signal.aborted) progress.follow({}, '', '[DONE]')
    const advice = last.choices ? ': if the provider never sends a finish_reason, pipe asResponse()' : ''
    if (progress.isUnfinished()) throw failure(`the stream ${UNFINISHED}${advice}`)
  }

  const cancel = async (): Promise<unknown> => {
    // A generator only returns at its next value.
    values.controller?.abort()
    return iterator.return?.()
  }
  return {pieces: read(), cancel}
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
