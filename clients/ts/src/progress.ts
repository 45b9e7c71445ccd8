import {ReplError} from './error.js'

/** What `pipe` publishes as one message, or in parts. */
export interface Piece {
  readonly value: unknown
  readonly type?: string | undefined
}

/** What matters in the data of a provider's event. Each member may be anything. */
export interface Members {
  readonly type?: unknown
  readonly event_type?: unknown
  readonly error?: {readonly message?: unknown} | null
  readonly errorText?: unknown
  readonly message?: unknown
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

/** One of the answers in a chunk of OpenAI. */
interface Choice {
  readonly index?: unknown
  readonly finish_reason?: unknown
  readonly delta?: {readonly content?: unknown; readonly tool_calls?: unknown} | null
}

/** The same of Gemini. */
interface Candidate {
  readonly index?: unknown
  readonly finishReason?: unknown
  readonly content?: {readonly role?: unknown; readonly parts?: readonly (Part | null)[]} | null
}

type Part = Partial<Record<'text' | 'functionCall' | 'functionResponse', unknown>>

/** How far an answer has come. All writers have these rules: see tests/answers. */
export interface Progress {
  /** Takes the next event, and yields what is to be stored. Throws if the answer has failed. */
  follow(event: Piece, members: Members): Generator<Piece>
  /** Takes the `[DONE]` that an SDK doesn't yield. */
  markDone(): void
  /** Throws if the source has reported an error, and not gone on. */
  checkErrors(): void
  /** Whether a known provider's last event is missing. */
  isUnfinished(): boolean
}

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

/** What the AI SDK may send between `start` and its first step. */
const BEFORE_STEP = /^(data|message|reasoning|source|text|tool)-|^file$/

/** The parts of the AI SDK that show that a model answers. Others also follow an error that ends it. */
export const ANSWERS = /^(text-delta|tool-input-available|tool-call|file)$/

/**
 * A proxy or an SDK may turn a broken connection into one that ends. But the formats of known providers mark where an
 * answer begins and where it is finished.
 */
export function createProgress(): Progress {
  /** Whether the events are a provider's, whose errors are final. Those of the AI SDK and of applications need not be. */
  let isProvider = false
  let isOpen = false
  /** An application's own events may begin with `start` too, so it only counts until one of those comes. */
  let hasStarted = false
  /** An error of an unknown source. Only what follows shows whether the source has failed. */
  let held: Piece | undefined
  /** Of an error part of the AI SDK, until an answer follows. */
  let cause: unknown
  /** Choices, by their index. */
  const unfinished = new Set<unknown>()
  const finished = new Set<unknown>()

  const followChoice = ({index = 0, finish_reason: reason, delta}: Choice): void => {
    // Some providers send an empty chunk after the last one.
    if (reason) finished.add(index)
    else if (delta?.content || delta?.tool_calls) finished.delete(index)
    if (finished.has(index)) unfinished.delete(index)
    else unfinished.add(index)
  }

  const markDone = (): void => {
    isOpen = false
    // Some providers send no `finish_reason`. One that does owes it for every choice.
    if (!finished.size) unfinished.clear()
    finished.clear()
  }

  return {
    *follow(event, members) {
      const {value: data, type: name} = event
      const own = [members.type, members.event_type].find((type) => typeof type === 'string')
      const type = own ?? name ?? ''
      const choices = choicesOf(members)
      isProvider ||= PROVIDER_BEGINS.test(type) || choices.length > 0
      const isErrorPart = !isProvider && name !== 'error' && own === 'error' && (isOpen || !!members.errorText)
      const isError = name === 'error' || (!name && !!members.error) || (isProvider && own === 'error')

      if (held && data === '[DONE]') throw failure(held.value)
      // The broker reserves that type.
      if (held) yield held.type === 'error' ? {...held, type: 'source.error'} : held
      if (isError && isProvider) throw failure(data)
      held = isError && !isErrorPart ? event : undefined
      if (held) return
      yield event

      if (type === 'response.failed') throw failure(members.response?.error?.message ?? data)
      const reason = isProvider && reasonsOf(type, members, choices).find(isFailure)
      if (reason) throw failure(endedWith(reason))
      if (own === 'abort' && (isOpen || hasStarted)) throw failure('the answer was aborted')
      if (isErrorPart) cause ??= members.errorText || data
      else if (own === 'finish' && members.finishReason === 'error') cause ??= endedWith('error')
      else if (ANSWERS.test(own ?? '')) cause = undefined
      hasStarted = own === 'start' || (hasStarted && BEFORE_STEP.test(type))
      if (PROVIDER_BEGINS.test(type) || STEP_BEGINS.test(type)) isOpen = true
      else if (FINISHES.test(type)) isOpen = false
      if (data === '[DONE]') markDone()
      choices.forEach(followChoice)
    },
    markDone,
    checkErrors() {
      if (held || cause) throw failure(held ? held.value : cause)
    },
    isUnfinished: () => isOpen || hasStarted || unfinished.size > 0,
  }
}

export function membersOf(data: string): Members {
  try {
    return Object(JSON.parse(data)) as Members
  } catch {
    return {}
  }
}

/** Whether it is a chunk of Gemini's `generateContent`. An application may have `candidates` too. */
export function isOfGemini(members: Members): boolean {
  const isCandidate = ({finishReason, content}: Candidate) =>
    finishReason || content?.role === 'model' || Array.isArray(content?.parts)
  return objectsOf(members.candidates).some(isCandidate)
}

export function failure(cause: unknown): ReplError {
  return new ReplError('source-failed', typeof cause === 'string' ? cause : JSON.stringify(cause))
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

/** The choices of OpenAI, or Gemini's candidates in their form. */
function choicesOf(members: Members): Choice[] {
  // Azure opens an answer with a chunk that has neither a choice nor a model.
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
