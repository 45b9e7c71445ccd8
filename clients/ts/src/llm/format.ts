import type {Message} from '../protocol/message.js'
import {textOf} from '../protocol/parts.js'
import {BEGIN_LINE, COMMENT, END_LINE, encodeEvent, INTERRUPTED} from '../protocol/sse.js'
import {errorMembersFor, isOfGemini, isRunError, membersOf, type Piece} from './progress.js'

/** A problem document (RFC 9457), with a `message` for SDKs to show. */
interface Problem {
  readonly code?: unknown
  readonly message: string
}

/** Writes the text of one raw stream. */
export interface Format {
  /** Whether an event was written, which shows in which protocol the reader expects an error. */
  hasEvent(): boolean
  /** Shows that protocol by a stored event, for a stream that has written none. */
  setSample(event: Piece | undefined): void
  event(message: Message): string
  /** Returns text that readers ignore, which keeps an idle connection open. */
  heartbeat(): string
  end(): string
  error(problem: Problem): string
}

/**
 * Formats messages as the broker's `format=raw` does, except for Gemini's responses. Google's SDK skips an event that
 * doesn't begin with `data:`, and parses the rest of an event as JSON. So Gemini's events get no ids, and no comment is
 * sent until the first event has shown which provider it is from.
 *
 * @param isResumed Whether the reader has sent an event's id, which shows that the events have ids.
 */
export function createFormat(isResumed: boolean): Format {
  let hasIds: boolean | undefined = isResumed || undefined
  let last: Piece | undefined
  let sample: Piece | undefined

  const end = (): string => (hasIds ? `${END_LINE}\n` : '')

  return {
    hasEvent: () => !!last,
    setSample: (event) => (sample = event),
    event(message) {
      const {id, type, value} = message
      if (message.end && value === null) return ''

      const data = textOf(value)
      hasIds ??= !!type || !beginsGemini(data)
      const begin = hasIds && !last ? `${BEGIN_LINE}\n` : ''
      last = message
      return begin + encodeEvent({type, id: hasIds ? id : undefined, data})
    },
    heartbeat: () => (hasIds ? COMMENT : '\n'),
    end,
    error(error) {
      const isFinal = error.code !== INTERRUPTED
      // AG-UI's client rejects any event after the run's own error.
      if (isFinal && last && isRunError(last)) return end()

      const variants = isFinal ? errorMembersFor(last ?? sample, `${error.code}`, error.message) : [{}]
      const events = variants.map((members) => encodeEvent({type: 'error', data: JSON.stringify({error, ...members})}))
      // Google's SDK ignores `error` events, but throws if a stream ends with an unterminated event. A trailing SSE
      // comment triggers that, so that a failed Gemini response doesn't look complete.
      return events.join('') + (hasIds ? '' : COMMENT)
    },
  }
}

function beginsGemini(text: string): boolean {
  const members = membersOf(text)
  return isOfGemini(members) || 'usageMetadata' in members || 'promptFeedback' in members
}
