import type {ReplError} from '../basics/error.js'
import {textOf} from '../protocol/parts.js'
import {ANSWERS, beginsRun, failure, WRITER_FAILED, type Members} from './progress.js'

/**
 * An async iterable, with the properties by which the streams of LLM SDKs are recognized without importing the SDKs.
 */
export interface Values extends AsyncIterable<unknown> {
  /** The streams of OpenAI's and Anthropic's SDKs have this controller. */
  readonly controller?: AbortController
  /** Ollama's streams have this method, and an `abortController`. */
  abort?(): void
  /** This and the following properties belong to the `stream()` helpers of OpenAI and Anthropic. */
  readonly ended?: boolean
  readonly errored?: boolean
  readonly currentMessage?: unknown
  readonly currentChatCompletionSnapshot?: unknown
  done?(): Promise<void>
}

export function isValues(value: unknown): value is Values {
  return Symbol.asyncIterator in Object(value)
}

/** If an SDK's result merely contains a stream, returns the expression to pipe instead, for an error message. */
export function streamIn(result: object): string | undefined {
  if ('toUIMessageStreamResponse' in result) return 'result.toUIMessageStreamResponse()'
  if ('partialObjectStream' in result) return 'result.partialObjectStream'
  if (!('response' in result)) return undefined

  const {data, stream} = result as {data?: unknown; stream?: unknown}
  if (isValues(data)) return 'the `data` of withResponse()'
  return isValues(stream) ? 'result.stream' : undefined
}

/**
 * Whether the values are a stream of OpenAI's or Anthropic's SDK. An application's class may have a `controller` too.
 */
export function hasController(values: Values): boolean {
  return 'controller' in values && ('tee' in values || 'emitted' in values)
}

/**
 * Whether the values are one of the two branches of an SDK's `tee()`. Both share one controller, so aborting one would
 * abort the other too. The iterator of a whole stream is a generator, and that of a branch isn't.
 */
export function isBranch(values: Values, iterator: AsyncIterator<unknown>): boolean {
  return 'tee' in values && !iterator.throw
}

/**
 * Closes the connection of an SDK's stream. Calling the iterator's `return` isn't enough: it takes effect only after
 * the next value, and in Ollama's SDK it leaves the connection open.
 */
export function abort(values: Values): void {
  if (hasController(values)) values.controller?.abort()
  else if ('abortController' in values) values.abort?.()
}

/**
 * Returns the properties of a value that show whether the LLM response has finished or failed. It returns none for an
 * application's own iterable, which may filter out the provider's final event and so look truncated. A run of AG-UI is
 * the exception, because the protocol requires its final event.
 */
export function interpret(values: Values, first: Members, value: Members): Members {
  if (beginsRun(first)) return {type: value.type, runId: value.runId}

  const isWebStream = 'getReader' in values
  // The streams of the AI SDK and of Google's SDK have `Symbol.asyncIterator` as an own property. That tells them from
  // an application's generator, which inherits it.
  const hasIterator = Object.hasOwn(values, Symbol.asyncIterator)
  const isOfGoogle = isWebStream ? first.event_type === 'interaction.created' : hasIterator && 'functionCalls' in first
  if (isOfGoogle || hasController(values)) return value
  if (!isWebStream) return {}

  const {type, errorText, error, finishReason} = value
  if (isPartStream(values, first)) return {type, finishReason, errorText: errorText ?? (error && asException(error))}

  // The AI SDK's `createUIMessageStream` returns a plain stream, which may lack a `finish`. Only its errors count.
  const affectsOutcome = typeof type === 'string' && (errorText || type === 'finish' || ANSWERS.test(type))
  return affectsOutcome ? {type, errorText, finishReason} : {}
}

/**
 * Whether the values begin like the AI SDK's event stream. The SDK can also stream objects of the application's own
 * schema, where `type` may mean anything.
 */
function isPartStream(values: Values, {type}: Members): boolean {
  const isOfSdk = 'getReader' in values && Object.hasOwn(values, Symbol.asyncIterator)
  return isOfSdk && (type === 'start' || type === 'start-step')
}

function asException(thrown: NonNullable<Members['error']>): Error {
  return thrown instanceof Error ? thrown : new Error(textOf(thrown.message ?? thrown), {cause: thrown})
}

/** Replaces the exception in a part of the AI SDK's `stream`, which has whatever a tool or the provider has thrown. */
export function withoutException(values: Values, first: Members, part: unknown): unknown {
  const hasException = isPartStream(values, first) && (Object(part) as Members).error !== undefined
  return hasException ? {...(part as object), error: WRITER_FAILED} : part
}

/**
 * Removes what an SDK adds of its exchange with the provider: the response's headers, which may have cookies and name
 * the account, and the request with its prompts. It goes by a value's shape, since a generator may wrap the stream.
 */
export function withoutHttpDetails(value: unknown): unknown {
  const part = Object(value) as Record<string, unknown>
  const {type, request, response, warnings, sdkHttpResponse, automaticFunctionCallingHistory} = part

  // Google's SDK.
  if (sdkHttpResponse || automaticFunctionCallingHistory) {
    return {...part, sdkHttpResponse: undefined, automaticFunctionCallingHistory: undefined}
  }

  // The AI SDK. The stream of `streamObject` has the response in its `finish`.
  if (type === 'start-step' && request && warnings) return {...part, request: {}}
  const hasResponse = (type === 'finish-step' || type === 'finish') && 'modelId' in Object(response)
  return hasResponse ? {...part, response: {...(response as object), headers: undefined, body: undefined}} : value
}

/** If an SDK has thrown what its provider has reported, returns the error that the plain response would have caused. */
export function failureReportedBy(thrown: unknown): ReplError | undefined {
  const members = Object(thrown) as {status?: unknown; error?: unknown}
  const isOfSdk = thrown instanceof Error && 'requestID' in members && 'status' in members
  if (!isOfSdk) return undefined

  // The body of a refusal may contain a part of the API key.
  if (members.status) return failure(`the response has the status ${members.status}`)
  return members.error ? failure(members.error) : undefined
}

/**
 * Whether SSE event names must be restored from `type`. Anthropic's SDK drops them, but needs them to read a stream.
 */
export function dropsNames(values: Values, first: Members): boolean {
  const isOfAnthropic =
    'finalText' in values || 'rawEvents' in Object(values.constructor) || first.type === 'message_start'
  return hasController(values) && isOfAnthropic
}

/**
 * Whether a `stream()` helper has emitted events before the iteration began. Those events are lost, and if the helper
 * has ended, its iterator would wait forever.
 */
export function hasDroppedEvents({ended, currentMessage, currentChatCompletionSnapshot}: Values): boolean {
  return !!(ended || currentMessage || currentChatCompletionSnapshot)
}

/** Whether OpenAI's `responses.stream()` was read too late, so that its first event isn't `response.created`. */
export function beginsLate(values: Values, {type}: Members): boolean {
  return 'finalResponse' in values && type !== 'response.created'
}

/**
 * Rethrows the error of a `stream()` helper, whose iterator throws only if it is being awaited when the error occurs.
 */
export async function throwIfFailed(values: Values): Promise<void> {
  if (values.errored) await values.done?.()
}

/**
 * Empties the content of a `message_start` event. Anthropic's `messages.stream()` keeps appending to that object, so
 * readers would get the beginning of the response twice.
 */
export function withoutLaterContent(values: Values, event: unknown): unknown {
  const {type, message} = Object(event) as {type?: unknown; message?: object}
  return 'finalMessage' in values && type === 'message_start' ? {type, message: {...message, content: []}} : event
}

/** Removes the methods that `@google/generative-ai` adds to each chunk, and that JSON can't hold. */
export function withoutHelpers(value: unknown): unknown {
  if (typeof Object(value).functionCalls !== 'function') return value
  return Object.fromEntries(Object.entries(value as object).filter(([, member]) => typeof member !== 'function'))
}

/**
 * Whether a complete response may end with this value. SDKs hide the end marker `[DONE]`, so the last value has to show
 * it. The possible last values are the AI SDK's `finish-step` (last with `sendFinish: false`), OpenAI's chunk with
 * token usage, and a chunk from a provider that omits `finish_reason` altogether.
 */
export function mayBeLast({type, choices, usage}: Members): boolean {
  if (!Array.isArray(choices)) return type === 'finish-step'
  return choices.length > 0 ? choices.every((choice) => choice?.finish_reason === undefined) : !!usage
}
