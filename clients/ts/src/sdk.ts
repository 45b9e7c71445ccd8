import type {Members} from './progress.js'

/** An async iterable, with the members by which the streams of SDKs are recognized. They are never imported. */
export interface Values extends AsyncIterable<unknown> {
  /** Of OpenAI and Anthropic. */
  readonly controller?: AbortController
  /** This and the following are of their helpers named `stream`. */
  readonly ended?: boolean
  readonly errored?: boolean
  readonly currentMessage?: unknown
  readonly currentChatCompletionSnapshot?: unknown
  done?(): Promise<void>
}

/** An application's class may have a `controller` too. The AI SDK gives each stream an iterator of its own. */
export function isOfSdk(values: Values): boolean {
  if ('getReader' in values) return Object.hasOwn(values, Symbol.asyncIterator)
  return 'controller' in values && ('tee' in values || 'emitted' in values)
}

/** A helper drops the events that come before somebody iterates. After its end, an iterator waits for ever. */
export function hasDroppedEvents({ended, currentMessage, currentChatCompletionSnapshot}: Values): boolean {
  return !!(ended || currentMessage || currentChatCompletionSnapshot)
}

/** OpenAI's `responses.stream()` shows that only by the first event that it yields. */
export function beginsLate(values: Values, {type}: Members): boolean {
  return 'finalResponse' in values && type !== 'response.created'
}

/** A helper's iterator only throws if somebody waits for it at that moment. */
export async function throwIfFailed(values: Values): Promise<void> {
  if (values.errored) await values.done?.()
}

/** Anthropic's `messages.stream()` collects the answer in its first event, so readers would get the beginning twice. */
export function withoutLaterContent(values: Values, event: unknown): unknown {
  const {type, message} = Object(event) as {type?: unknown; message?: object}
  return 'finalMessage' in values && type === 'message_start' ? {type, message: {...message, content: []}} : event
}

/**
 * SDKs don't yield `[DONE]`. It is assumed after a step of the AI SDK (`sendFinish: false`), after OpenAI's usage, and
 * after a chunk that has no `finish_reason`, not even `null`.
 */
export function mayBeLast({type, choices, usage}: Members): boolean {
  if (!Array.isArray(choices)) return type === 'finish-step'
  return choices.length ? choices.every((choice) => choice?.finish_reason === undefined) : !!usage
}
