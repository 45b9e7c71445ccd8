/** What matters in the data of a provider's event. Each member may be anything. */
export interface Members {
  readonly type?: unknown
  readonly error?: {readonly message?: unknown} | null
  readonly errorText?: unknown
  readonly message?: unknown
  readonly model?: unknown
  readonly usage?: unknown
  readonly response?: Members | null
  readonly choices?: readonly (Choice | null)[] | null
}

interface Choice {
  readonly index?: unknown
  readonly finish_reason?: unknown
  readonly delta?: {readonly content?: unknown; readonly tool_calls?: unknown} | null
}

/** How far an answer has come. */
export interface Progress {
  /** Takes the next event. Returns why the answer has failed, if the event says so. */
  follow(members: Members, name?: string, data?: string): string | undefined
  /** Whether more must come. */
  isUnfinished(): boolean
}

const BEGINS = /^(message_start|response\.created|start-step|text-start)$/
const FINISHES = /^(message_stop|response\.completed|response\.incomplete|finish)$/

/** What the AI SDK may send between `start` and its first step. */
const BEFORE_STEP = /^(data|message|reasoning|source|text|tool)-|^file$/

/**
 * A proxy or an SDK may turn a broken connection into one that ends. But the formats of Anthropic, OpenAI and the AI SDK
 * mark where an answer begins and where it is finished.
 */
export function createProgress(): Progress {
  let isOpen = false
  /** An application's own events may begin with `start` too, so it only counts until one of those comes. */
  let hasStarted = false
  /** OpenAI's choices, by their index. */
  const unfinished = new Set<unknown>()
  const finished = new Set<unknown>()

  const followChoice = ({index = 0, finish_reason: reason, delta}: Choice): void => {
    // Some providers send an empty chunk after the last one.
    if (reason) finished.add(index)
    else if (delta?.content || delta?.tool_calls) finished.delete(index)
    if (finished.has(index)) unfinished.delete(index)
    else unfinished.add(index)
  }

  return {
    follow({type: own, error, errorText, response, choices, model}, name = '', data) {
      const type = typeof own === 'string' ? own : name
      const isKnown = isOpen || hasStarted
      if (type === 'response.failed') return `${response?.error?.message ?? data ?? type}`
      if (own === 'error' && (errorText || isKnown)) return `${errorText ?? data ?? error?.message ?? error}`
      if (own === 'abort' && isKnown) return 'the answer was aborted'
      hasStarted = own === 'start' || (hasStarted && BEFORE_STEP.test(type))
      isOpen = BEGINS.test(type) || (isOpen && !FINISHES.test(type) && data !== '[DONE]')
      if (data === '[DONE]') {
        // Some providers send no `finish_reason`. One that does owes it for every choice.
        if (!finished.size) unfinished.clear()
        finished.clear()
      }
      // Azure opens an answer with a chunk that has neither a choice nor a model.
      if (model === '' && choices?.length === 0) followChoice({})
      if (Array.isArray(choices)) for (const choice of choices) if (Object(choice) === choice) followChoice(choice)
      return undefined
    },
    isUnfinished: () => isOpen || hasStarted || unfinished.size > 0,
  }
}
