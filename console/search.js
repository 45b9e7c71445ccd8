// Interprets what is typed into a topic's search. Both fields accept the text that the console itself prints.

import {escapeControls} from './format.js'
import {jsonFields, tokenize, unescapeJson} from './json.js'

const MONTHS = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec']

/** `11:27`, `5 Jan`, or `5 Jan 2027 11:27:10.123`. */
const LOCAL_TIME = /^(?:(\d\d?) ([a-z]{3})[a-z]*(?: (\d{4}))?(?:,? |$))?(\d\d?:[\d:.]+)?$/i

/** Stands between the tokens of a message, where the console may show whitespace. JSON has no literal NUL. */
const BOUNDARY = '\0'

/**
 * Where a search starts. Text of an unknown form is passed on, so that the node says what is wrong with it.
 *
 * @param {string} input @returns {{after: string, firstSeq?: number}} `after` is empty if the input is.
 */
export function startOf(input) {
  const text = unquoted(input).replace(/\s+/g, ' ')
  if (/^#\d+$/.test(text)) return {after: 'earliest', firstSeq: Number(text.slice(1))}

  // An id is `<epoch>-<position>`: which cluster history, and the message's offset in it.
  const [, epoch, position] = /^([0-9a-z]{8})-([1-9]\d*)$/.exec(text) ?? []
  if (epoch) return {after: `${epoch}-${BigInt(position) - 1n}`}

  return {after: timeOf(text)?.toJSON() ?? text.replace(/^([\d.]+) ?([smhd])(in)?$/, '$1$2')}
}

/** An id or a time may be copied with its quotes, or from the end of a sentence. @param {string} text */
export function unquoted(text) {
  return text.trim().replace(/^"|(?<=.)"?[.,]?$/g, '')
}

/** A time without a day or a year is the latest such time in the past. @param {string} text @returns {Date | undefined} */
function timeOf(text) {
  if (/^\d{4}-\d\d-\d\d/.test(text)) return new Date(text.length === 10 ? `${text}T00:00` : text)

  const [isTime, day, month, year, time = '0:00'] = LOCAL_TIME.exec(text) ?? []
  if (!isTime) return undefined
  const now = new Date()
  const date = day ? new Date(Number(year ?? now.getFullYear()), MONTHS.indexOf(month.toLowerCase()), Number(day)) : now
  if (day && (date.getDate() !== Number(day) || !MONTHS.includes(month.toLowerCase()))) return undefined

  const at = new Date(`${date.toDateString()} ${time}`)
  if (at > now && !day) at.setDate(at.getDate() - 1)
  else if (at > now && !year) at.setFullYear(at.getFullYear() - 1)
  return at
}

/**
 * Returns a test of whether a message contains a text, ignoring case and the whitespace between JSON's tokens.
 *
 * It looks at the id and at what the publisher sent, since the rest, such as the topic, would match every message. Only
 * a text with a field's name, such as `"seq": 3`, is searched in the whole message.
 *
 * @param {string} query @returns {(json: string) => boolean}
 */
export function matcher(query) {
  if (!query) return () => true
  const words = query.toLowerCase().split(/\s+/)
  const parts = Array.from(query.toLowerCase().matchAll(/(\s+)|\S/gu), ([part, space]) =>
    (space ? `(?:${space}|${BOUNDARY})` : `${part.replace(/[$()*+.?[\\\]^{|}]/, '\\$&')}${BOUNDARY}?`))
  const pattern = new RegExp(parts.join(''))
  const contains = (json = '') => spellings(Array.from(tokenize(json), ([token]) => token)).some((text) => pattern.test(text))

  return (json) => {
    // Most messages fail this check, which is much faster than splitting them into tokens.
    if (!spellings([json]).some((text) => words.every((word) => text.includes(word)))) return false
    if (query.includes('":')) return contains(json)

    const fields = new Map(jsonFields(json))
    const id = fields.get('id') ?? ''
    return [id, JSON.parse(id)].includes(query) || ['value', 'type', 'headers'].some((name) => contains(fields.get(name)))
  }
}

/** JSON in lower case: as it was published, without its escapes, and as the console shows it. @param {string[]} tokens */
function spellings(tokens) {
  return [tokens, tokens.map(unescapeJson), tokens.map(escapeControls)].map((each) => each.join(BOUNDARY).toLowerCase())
}
