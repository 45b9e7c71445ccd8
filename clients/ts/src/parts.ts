import type {Message} from './message.js'
import {EVENT_CHARS_MAX} from './parser.js'

/** Says which part of an event a message is, and of how many: `2/3`. */
const HEADER = 'repl.part'

/** Of UTF-8. Fits the default `--message-bytes-max` even if JSON takes six bytes for each. */
const PART_BYTES_MAX = 10_000

/** A value as a raw stream has it. */
export function textOf(value: unknown): string {
  return typeof value === 'string' ? value : JSON.stringify(value)
}

/** Splits a value that is too large for one message. */
export function split(value: unknown): {value: string; headers: Record<string, string>}[] {
  const bytes = new TextEncoder().encode(textOf(value))
  if (bytes.length > EVENT_CHARS_MAX) throw new RangeError('an event is too large: the limit is 16 MiB')
  const decoder = new TextDecoder('utf-8', {ignoreBOM: true})
  const isWithinCharacter = (at: number): boolean => (bytes[at] ?? 0) >> 6 === 0b10
  const texts: string[] = []
  for (let start = 0, end; start < bytes.length; start = end) {
    for (end = start + PART_BYTES_MAX; isWithinCharacter(end);) end--
    texts.push(decoder.decode(bytes.subarray(start, end)))
  }
  return texts.map((value, n) => ({value, headers: {[HEADER]: `${n + 1}/${texts.length}`}}))
}

/**
 * Creates a function that takes a topic's messages in order, and returns each with its whole value: `incomplete` for a
 * part before the last, and `gap` for a last part whose others are missing.
 */
export function createJoiner(): (message: Message) => Message | 'incomplete' | 'gap' {
  let texts: string[] = []
  return (message) => {
    const [, number = 0, count = 0] = /^(\d+)\/(\d+)$/.exec(message.headers[HEADER] ?? '')?.map(Number) ?? []
    if (number < 1 || number > count) return message
    if (number !== texts.length + 1) texts = []
    if (number === texts.length + 1) texts.push(textOf(message.value))
    if (number < count) return 'incomplete'
    return texts.length === count ? {...message, value: texts.splice(0).join('')} : 'gap'
  }
}
