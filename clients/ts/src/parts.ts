import {ReplError} from './error.js'
import type {Message} from './message.js'
import {EVENT_CHARS_MAX} from './parser.js'

/** Says which part of a piece a message is, and of how many: `2/3`. */
const PART = 'repl.part'

/** Says that the parts hold the JSON of a value, and not a string. */
const IS_JSON = 'repl.json'

/** Of UTF-8. Fits the default `--message-bytes-max`. */
const PART_BYTES_MAX = 10_000

/** What a part needs beside its text: its key, type and headers. */
const ENVELOPE_BYTES_MAX = 512

/** JSON takes this many bytes for a control character. */
const ESCAPE_BYTES_MAX = 6

/** A value as a raw stream has it. */
export function textOf(value: unknown): string {
  return typeof value === 'string' ? value : JSON.stringify(value)
}

/** Splits a value for a node that takes messages of `maxBytes`. There are no parts if that is too little. */
export function split(value: unknown, maxBytes: number): {value: string; headers: Record<string, string>}[] {
  if (maxBytes < 2 * ENVELOPE_BYTES_MAX) return []
  const size = Math.min(PART_BYTES_MAX, Math.floor((maxBytes - ENVELOPE_BYTES_MAX) / ESCAPE_BYTES_MAX))
  const bytes = new TextEncoder().encode(textOf(value))
  const decoder = new TextDecoder('utf-8', {ignoreBOM: true})
  const isWithinCharacter = (at: number): boolean => (bytes[at] ?? 0) >> 6 === 0b10
  const texts: string[] = []
  for (let start = 0, end; start < bytes.length; start = end) {
    for (end = start + size; isWithinCharacter(end);) end--
    texts.push(decoder.decode(bytes.subarray(start, end)))
  }
  const kind = typeof value === 'string' ? {} : {[IS_JSON]: 'true'}
  return texts.map((value, n) => ({value, headers: {[PART]: `${n + 1}/${texts.length}`, ...kind}}))
}

/** Which part a message is, and of how many. Nothing if it is none. */
export function partOf({headers = {}}: Partial<Message>): number[] {
  const [number = 0, count = 0] = `${headers[PART]}`.split('/').map(Number)
  return number > 0 && number <= count ? [number, count] : []
}

/**
 * Creates a function that takes the messages of each topic in order. For a last part it returns the whole piece, and for
 * other parts nothing. It throws `piece-incomplete` for a last part whose others are missing.
 */
export function createJoiner(parse: (json: string) => unknown = JSON.parse): (message: Message) => Message | undefined {
  /** By topic. `seq` is that of its next message, unless some are missing. */
  const unfinished = new Map<string, [text: string, parts: number, seq: number]>()
  return (message) => {
    const {topic, seq, value, end} = message
    const [number, count] = partOf(message)
    const [before = '', parts = 0, next] = number === 1 ? ['', 0, seq] : (unfinished.get(topic) ?? [])
    const text = number ? `${before}${value}` : before
    const isIntact = seq === next && (!number || number === parts + 1) && text.length <= EVENT_CHARS_MAX
    unfinished.delete(topic)
    if (number && number === count) {
      const {[PART]: _, [IS_JSON]: isJson, ...headers} = message.headers
      try {
        if (isIntact) return {...message, headers, value: isJson ? parse(text) : text}
      } catch {}
      throw new ReplError('piece-incomplete', topic)
    }
    if (isIntact && !end) unfinished.set(topic, [text, number ?? parts, seq + 1])
    return number ? undefined : message
  }
}
