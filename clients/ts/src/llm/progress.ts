import {ReplError} from '../basics/error.js'
import {parseJson} from '../basics/json.js'
import {textOf} from '../protocol/parts.js'

/** One chunk of a source. `pipe` publishes it as one message, or in parts if it is too large. */
export interface Piece {
  readonly value: unknown
  readonly type?: string | undefined
}

/** The properties of an LLM provider's event that `pipe` looks at. They are not validated, and may have any type. */
export interface Members {
  readonly type?: unknown
  readonly event_type?: unknown
  readonly error?: {readonly message?: unknown} | null
  readonly errorText?: unknown
  readonly message?: unknown
  readonly runId?: unknown
  readonly model?: unknown
  readonly usage?: unknown
  readonly status?: unknown
  readonly finishReason?: unknown
  readonly delta?: {readonly stop_reason?: unknown} | null
  readonly response?: Members | null
  readonly interaction?: Members | null
  readonly choices?: readonly (Choice | null)[] | null
  readonly candidates?: readonly (Candidate | null)[] | null
}

/** One of the alternative responses in an OpenAI chunk. */
interface Choice {
  readonly index?: unknown
  readonly finish_reason?: unknown
  readonly delta?: {readonly content?: unknown; readonly tool_calls?: unknown} | null
}

/** One of the alternative responses in a Gemini chunk. */
interface Candidate {
  readonly index?: unknown
  readonly finishReason?: unknown
  readonly content?: {readonly role?: unknown; readonly parts?: readonly (Part | null)[]} | null
}

type Part = Partial<Record<'text' | 'functionCall' | 'functionResponse', unknown>>

/** Tracks whether an LLM response is complete or has failed. All clients share the test cases in tests/answers. */
export interface Progress {
  /** Takes the next event, and yields what is to be stored. Throws if the answer has failed. */
  follow(event: Piece, members: Members): Generator<Piece>
  /** Records the end marker `[DONE]`, which SDKs consume without yielding it. */
  markDone(): void
  /** Throws if the source has reported an error, and has not recovered from it. */
  checkErrors(): void
  /** Whether an LLM response in a recognised format has begun, but lacks its closing event, such as `message_stop`. */
  isUnfinished(): boolean
}

/** What readers get in place of an exception's text. A node uses the same words. */
export const WRITER_FAILED = 'The writer has failed.'

const PROVIDER_BEGINS = /^(message_start|(response|interaction)\.created)$/
const STEP_BEGINS = /^(start-step|text-start)$/
const FINISHES = /^(message_stop|(response|interaction)\.completed|response\.incomplete|finish)$/

/** The finish reasons and statuses that report an abort or an error. Limits and content filters are not failures. */
const FAILURE_REASONS: readonly unknown[] = [
  // Servers that are compatible with OpenAI's chat: vLLM, Mistral, OpenRouter, DeepSeek and Z.AI.
  'abort',
  'aborted',
  'error',
  'insufficient_system_resource',
  'network_error',
  // OpenAI's responses and Gemini's interactions.
  'cancelled',
  'failed',
  // Anthropic.
  'schema_enforcement_failed',
  // Gemini.
  'MALFORMED_FUNCTION_CALL',
  'MALFORMED_RESPONSE',
  'MISSING_THOUGHT_SIGNATURE',
  'TOO_MANY_TOOL_CALLS',
  'UNEXPECTED_TOOL_CALL',
]

/** The event types that Vercel's AI SDK may send between its `start` and `start-step` events. */
const BEFORE_STEP = /^(data|message|reasoning|source|text|tool)-|^file$/

/** The AI SDK's part types that carry the model's output, and so show that it has recovered from an error. */
export const ANSWERS = /^(text-delta|tool-input-available|tool-call|file)$/

/** The types of AG-UI's events, which TanStack AI uses too. */
const AG_UI_TYPES = /^(RUN|STEP|TEXT|TOOL|STATE|MESSAGES|ACTIVITY|REASONING|THINKING|SUBAGENT)_[A-Z_]+$|^(RAW|CUSTOM)$/

/** The types of the AI SDK's events. */
const AI_SDK_TYPES = /^(start|finish|data|message|reasoning|source|text|tool)-|^(start|finish|abort|error|file)$/

/** The names of LangGraph's events. A subgraph's namespace or a subtype may follow. */
const LANGGRAPH_NAMES = /^(metadata|values|updates|messages|custom|events|debug|tasks|checkpoints|tools)($|[|/])/

/**
 * A proxy or an SDK may make a broken connection look like a normal end. Truncation is therefore detected from the
 * events with which known providers begin and finish a response.
 */
export function createProgress(): Progress {
  /** Whether the events come directly from a provider, whose errors are final. Other sources may recover from one. */
  let isProvider = false
  /** Whether a response or a step has begun, and has not finished. */
  let isOpen = false
  /**
   * Whether the AI SDK has sent `start`, but no step yet. Any unexpected event resets the flag, because the `start` may
   * then have been an application's own event.
   */
  let hasStarted = false
  /** Whether a run of AG-UI has started, and has not ended. */
  let isRunning = false
  /** An error event of an unknown source. It is held back until the next event shows whether the source continues. */
  let heldError: Piece | undefined
  /** The error that the AI SDK or AG-UI has reported. It is cleared if more output or a new run follows. */
  let cause: unknown
  /** The indexes of the choices that lack a finish reason, and of those that have one. */
  const unfinished = new Set<unknown>()
  const finished = new Set<unknown>()

  const followChoice = ({index = 0, finish_reason: reason, delta}: Choice): void => {
    // Only new content reopens a finished choice, since some providers send an empty chunk after the finish reason.
    if (reason) finished.add(index)
    else if (delta?.content || delta?.tool_calls) finished.delete(index)
    if (finished.has(index)) unfinished.delete(index)
    else unfinished.add(index)
  }

  const markDone = (): void => {
    isOpen = false
    // Some providers never send a `finish_reason`. But if one choice had a reason, all choices need one.
    if (finished.size === 0) unfinished.clear()
    finished.clear()
  }

  return {
    *follow(event, members) {
      const {value: data, type: name} = event
      const dataType = [members.type, members.event_type].find((type) => typeof type === 'string')
      const type = dataType ?? name ?? ''
      const choices = choicesOf(members)
      isProvider ||= PROVIDER_BEGINS.test(type) || choices.length > 0
      const isErrorPart = !isProvider && name !== 'error' && dataType === 'error' && (isOpen || !!members.errorText)
      const hasErrorField = !name && !!members.error
      const isRunFailure = hasErrorField && dataType === 'RUN_ERROR'
      const isError = name === 'error' || (hasErrorField && !isRunFailure) || (isProvider && dataType === 'error')

      if (heldError && data === '[DONE]') throw failure(heldError.value)
      // The broker reserves the message type `error`.
      if (heldError) yield heldError.type === 'error' ? {...heldError, type: 'source.error'} : heldError
      if (isError && isProvider) throw failure(data)
      heldError = isError && !isErrorPart ? event : undefined
      if (heldError) return
      yield event

      if (type === 'response.failed') throw failure(members.response?.error?.message ?? data)
      const reason = isProvider && reasonsOf(type, members, choices).find(isFailure)
      if (reason) throw failure(endedWith(reason))
      if (dataType === 'abort' && (isOpen || hasStarted)) throw failure('the answer was aborted')

      if (isErrorPart) cause ??= members.errorText || data
      else if (isRunFailure) cause ??= typeof members.message === 'string' ? members.message : data
      else if (dataType === 'finish' && members.finishReason === 'error') cause ??= endedWith('error')
      else if (dataType === 'RUN_STARTED' || ANSWERS.test(dataType ?? '')) cause = undefined

      hasStarted = dataType === 'start' || (hasStarted && BEFORE_STEP.test(type))
      if (PROVIDER_BEGINS.test(type) || STEP_BEGINS.test(type)) isOpen = true
      else if (FINISHES.test(type)) isOpen = false
      if (dataType === 'RUN_STARTED') isRunning = beginsRun(members)
      else if (dataType === 'RUN_FINISHED' || dataType === 'RUN_ERROR') isRunning = false
      if (data === '[DONE]') markDone()
      choices.forEach(followChoice)
    },
    markDone,
    checkErrors() {
      if (heldError || cause) throw failure(heldError ? heldError.value : cause)
    },
    isUnfinished: () => isOpen || hasStarted || isRunning || unfinished.size > 0,
  }
}

/**
 * Returns the properties by which the client that reads events like `sample` recognizes an error, for each error event
 * to send. Without a sample, it takes two events: AG-UI's clients need a `type`, and the AI SDK skips an unknown one.
 */
export function errorMembersFor(sample: Piece | undefined, name: string, message: string): object[] {
  if (!sample) return [{type: 'RUN_ERROR', name, message}, {}]

  const type = typeOf(sample)
  if (AG_UI_TYPES.test(type)) return [{type: 'RUN_ERROR', message}]
  if (AI_SDK_TYPES.test(type) && !sample.type) return [{type: 'error', errorText: message}]
  if (LANGGRAPH_NAMES.test(sample.type ?? '')) return [{name, message}]
  return [{}]
}

/** Whether an event begins a run of AG-UI. An application's own event of that type has no `runId`. */
export function beginsRun({type, runId}: Members): boolean {
  return type === 'RUN_STARTED' && typeof runId === 'string'
}

/** Whether an event is the error with which a run of AG-UI ends. */
export function isRunError(event: Piece): boolean {
  return typeOf(event) === 'RUN_ERROR'
}

export function membersOf(data: string): Members {
  return Object(parseJson(data)) as Members
}

/** Whether an event comes from Gemini's `generateContent`. An application's own events may have `candidates` too. */
export function isOfGemini(members: Members): boolean {
  const isCandidate = ({finishReason, content}: Candidate) =>
    finishReason || content?.role === 'model' || Array.isArray(content?.parts)
  return objectsOf(members.candidates).some(isCandidate)
}

/** The error of a source that has failed. Readers get its message, unless its cause is an exception. */
export function failure(cause: unknown): ReplError {
  if (cause instanceof Error) return new ReplError('source-failed', cause.message, cause)
  return new ReplError('source-failed', typeof cause === 'string' ? cause : JSON.stringify(cause))
}

function typeOf({value}: Piece): string {
  const {type} = membersOf(textOf(value))
  return typeof type === 'string' ? type : ''
}

/** Gemini's OpenAI-compatible endpoint adds a prefix, as in `function_call_filter: MALFORMED_FUNCTION_CALL`. */
function isFailure(reason: unknown): boolean {
  return typeof reason === 'string' && FAILURE_REASONS.includes(reason.split(': ').at(-1))
}

function endedWith(reason: unknown): string {
  return `the provider ended the answer with the reason ${reason}`
}

/** The finish reasons or the status that a provider's event reports. */
function reasonsOf(type: string, members: Members, choices: readonly Choice[]): unknown[] {
  if (type === 'message_delta') return [members.delta?.stop_reason]
  if (type.startsWith('response.')) return [members.response?.status]
  if (type.startsWith('interaction.')) return [members.interaction?.status, members.status]
  return choices.map((choice) => choice.finish_reason)
}

/** Returns OpenAI's choices, or Gemini's candidates converted to the same shape. */
function choicesOf(members: Members): Choice[] {
  // Azure begins a response with a chunk that has no choice and no model. Count it as one unfinished choice.
  if (members.model === '' && members.choices?.length === 0) return [{}]

  const choices = objectsOf(members.choices)
  if (choices.some((choice) => 'delta' in choice || 'finish_reason' in choice)) return choices

  if (!isOfGemini(members)) return []
  return objectsOf(members.candidates).map(({index, finishReason, content}) => ({
    index,
    finish_reason: finishReason,
    delta: {content: objectsOf(content?.parts).some((part) => part.text || part.functionCall || part.functionResponse)},
  }))
}

function objectsOf<Item extends object>(list: readonly (Item | null)[] | null | undefined): Item[] {
  return Array.isArray(list) ? (list.filter((item) => Object(item) === item) as Item[]) : []
}
