// Human-readable numbers, times and control characters.

const whole = new Intl.NumberFormat('en', {maximumFractionDigits: 0})
const short = new Intl.NumberFormat('en', {notation: 'compact', maximumSignificantDigits: 3})

/** Formats a count; a dash if it is unknown. */
export function count(value) {
  if (value === undefined) return '–'
  return value < 100_000 ? whole.format(value) : short.format(value)
}

/** Formats a rate per second. */
export function rate(value) {
  if (value > 0 && value < 0.05) return '< 0.1'
  return value !== undefined && value > 0 && value < 10 ? `${Number(value.toFixed(1))}` : count(value)
}

/** @param {number} [value] */
export function bytes(value) {
  if (value === undefined) return '–'
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  let unit = 0
  for (; value >= 1024 && unit < units.length - 1; unit++) value /= 1024
  return `${value < 10 && unit > 0 ? Number(value.toFixed(1)) : Math.round(value)} ${units[unit]}`
}

/** Formats a duration in microseconds. */
export function duration(micros) {
  if (micros === undefined) return '–'
  if (micros < 1000) return `${Math.round(micros)} µs`
  if (micros < 1_000_000) return `${rate(micros / 1000)} ms`
  return `${rate(micros / 1_000_000)} s`
}

/** @typedef {Record<string, number>} Units Factors by name, the largest first. */

export const SIZE = {GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KiB: 1024, kB: 1000, B: 1}
export const TIME = {d: 86_400, h: 3_600, min: 60, m: 60, s: 1}

/** Formats a setting in the largest unit that is exact. @param {number | string} value @param {Units} units */
export function formatExact(value, units) {
  const [unit, size] = Object.entries(units).find(([, size]) => size === 1 || (value > 0 && BigInt(value) % BigInt(size) === 0n))
  return `${BigInt(value) / BigInt(size)} ${unit}`
}

/**
 * Parses a number with an optional unit. NaN if it is invalid, such as a fraction of a message or of the smallest unit.
 * An amount that is too large for a number is a string of digits.
 *
 * @param {string} text @param {Units} [units]
 */
export function parseAmount(text, units = {}) {
  const [, number, unit] = /^(\d+(?:\.\d+)?) *([a-z]*)$/.exec(text.trim().toLowerCase()) ?? []
  const factor = unit ? Object.entries(units).find(([name]) => name.toLowerCase() === unit)?.[1] : 1
  const value = number * factor
  if (value > Number.MAX_SAFE_INTEGER) return number.includes('.') ? NaN : String(BigInt(number) * BigInt(factor))
  if (Number.isInteger(value)) return value
  return factor > 1 && value > 1 ? Math.round(value) : NaN
}

/**
 * Two amounts that a text may mean, if it is ambiguous: languages disagree on whether a comma or a dot separates
 * thousands, and a bare duration has no obvious unit.
 *
 * @param {string} text @param {Units} [units] @returns {[string, string] | undefined}
 */
export function ambiguousMeanings(text, units) {
  const [, integer, separator, digits, unit] = /^(\d+)(?:([.,])(\d+))?( *[a-z]*)$/i.exec(text.trim()) ?? []
  const mayGroupThousands = digits?.length === 3 && Number(integer) > 0
  if (separator === ',' || mayGroupThousands) {
    // A fourth decimal place keeps a fraction such as 1.125 from being ambiguous again.
    const fraction = String(Number(`${integer}.${digits}`)).replace(/\.\d{3}$/, '$&0')
    return [fraction + unit, Number(integer + digits) + unit]
  }
  if (units === TIME && Number(text) > 0) return [`${Number(text)} s`, `${Number(text)} d`]
}

/** Formats an age in seconds, rounded down. */
export function age(seconds) {
  const [unit, size] = Object.entries(TIME).find(([, size]) => seconds >= size) ?? ['s', 1]
  return `${Math.max(0, Math.floor(seconds / size))} ${unit}`
}

/** Formats a number of messages without rounding it. @param {number} value @returns {string} */
export function exactMessages(value) {
  return `${whole.format(value)} ${value === 1 ? 'message' : 'messages'}`
}

export function plural(value, one, many = `${one}s`) {
  return `${count(value)} ${value === 1 ? one : many}`
}

const time = new Intl.DateTimeFormat('en-GB', {timeStyle: 'medium'})
const day = new Intl.DateTimeFormat('en-GB', {day: 'numeric', month: 'short'})
const dayAndYear = new Intl.DateTimeFormat('en-GB', {day: 'numeric', month: 'short', year: 'numeric'})

/** The local time of day: 14:05:09. @param {number} at */
export function timeOfDay(at) {
  return time.format(at)
}

/** The same, with the day and the year unless they are the current ones. @param {number} at */
export function dateTime(at) {
  const [date, now] = [new Date(at), new Date()]
  if (date.toDateString() === now.toDateString()) return timeOfDay(at)
  return `${(date.getFullYear() === now.getFullYear() ? day : dayAndYear).format(at)} ${timeOfDay(at)}`
}

/** A time as a word of a node's sentence. Names of topics may contain times too. */
const TIME_IN_SENTENCE = /(?<= (?:at|since|until|before|after|from|to|of) )\d{4}-\d\d-\d\dT[\d:]{8}Z(?=\)?[.,:;]?(?: |$))/g

/**
 * A message from a node, with its times as the rest of the page shows them.
 *
 * @param {string} text @param {string} [names] Names that it may quote. A time in one of them stays as it is.
 */
export function inLocalTime(text, names = '') {
  return text.replace(TIME_IN_SENTENCE, (time) => (names.includes(time) ? time : dateTime(Date.parse(time))))
}

/** Bidirectional and other controls, and the separators of lines and paragraphs, which can end an isolate. */
export const CONTROL = /[\p{Bidi_Control}\p{Cc}\p{Zl}\p{Zp}]/gu

/** Escapes controls other than JSON's whitespace, so JSON keeps its meaning. @param {string} text */
export function escapeControls(text) {
  return text.replace(CONTROL, (control) => ('\t\n\r'.includes(control) ? control : unicodeEscape(control)))
}

/** Writes a character as JSON can: `\u202e`. @param {string} character */
export function unicodeEscape(character) {
  return character.replace(/./gs, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`)
}
