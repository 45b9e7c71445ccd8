import type {Message} from './message.js'
import {textOf} from './parts.js'
import {isOfGemini, membersOf} from './progress.js'

/** An SSE comment. No blank line follows it, because some SDKs would then see an empty event. */
const COMMENT = ':\n'

/** Writes the text of one raw stream. */
export interface Format {
  event(message: Message): string
  /** Returns text that readers ignore, which keeps an idle connection open. */
  heartbeat(): string
  error(problem: object): string
}

/**
 * Formats messages as the broker's `format=raw` does, except for Gemini's responses. Google's SDK skips an event that
 * doesn't begin with `data:`, and parses the rest of an event as JSON. So Gemini's events get no ids, and no comment is
 * sent until the first event has shown which provider it is from.
 */
export function createFormat(): Format {
  let hasIds: boolean | undefined
  return {
    event({id, type, value, end}) {
      if (end && value === null) return ''

      const text = textOf(value)
      hasIds ??= !!type || !beginsGemini(text)
      const data = text.replace(/\r\n|\r|\n/g, '\ndata: ')
      return `${type ? `event: ${type}\n` : ''}${hasIds ? `id: ${id}\n` : ''}data: ${data}\n\n`
    },
    heartbeat: () => (hasIds ? COMMENT : '\n'),
    // Google's SDK ignores `error` events, but throws if a stream ends with an unterminated event. A trailing SSE
    // comment triggers that, so that a failed Gemini response doesn't look complete.
    error: (error) => `event: error\ndata: ${JSON.stringify({error})}\n\n${hasIds ? '' : COMMENT}`,
  }
}

function beginsGemini(text: string): boolean {
  const members = membersOf(text)
  return isOfGemini(members) || 'usageMetadata' in members || 'promptFeedback' in members
}
