import type {Message} from './message.js'
import {textOf} from './parts.js'
import {isOfGemini, membersOf} from './progress.js'

/** With a blank line after it, some SDKs would see an event, once there has been an `id`. */
const COMMENT = ':\n'

/** Writes the text of one raw stream. */
export interface Format {
  event(message: Message): string
  /** Keeps the connection of a route alive. */
  heartbeat(): string
  error(problem: object): string
}

/**
 * As `format=raw`, except for Gemini's answers. Google's SDK skips an event that doesn't begin with `data:`, and takes
 * all of the rest for JSON. So they have no ids, and no comment comes before the first event shows whose answer it is.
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
    // Google's SDK skips this event too, but throws on text after the last blank line.
    error: (error) => `event: error\ndata: ${JSON.stringify({error})}\n\n${hasIds ? '' : COMMENT}`,
  }
}

function beginsGemini(text: string): boolean {
  const members = membersOf(text)
  return isOfGemini(members) || 'usageMetadata' in members || 'promptFeedback' in members
}
