import {ReplError} from '../basics/error.js'
import type {Message} from './message.js'
import {EVENT_CHARS_MAX} from './parser.js'

/** The header that numbers the parts of a value that was split over several messages, such as `2/3`. */
const PART = 'repl.part'

/** The header that marks parts whose joined text is JSON rather than a plain string. */
const IS_JSON = 'repl.json'

/** The maximum size of a part's text in UTF-8. It fits the default `--message-bytes-max`. */
const PART_BYTES_MAX = 10_000

/** The space reserved in each part for its key, type and headers. */
const ENVELOPE_BYTES_MAX = 512

/** JSON takes this many bytes for a control character. */
const ESCAPE_BYTES_MAX = 6

/**
 * A message that keeps a topic from ending while its writer is busy. It is the first part of a value that is never
 * completed, so that raw streams and the clients leave it out.
 */
export function heartbeat(): {value: string; headers: Record<string, string>} {
  return {value: '', headers: {[PART]: '1/2'}}
}

/** The text of a value in a raw stream: a string as it is, and anything else as JSON. */
export function textOf(value: unknown): string {
  return typeof value === 'string' ? value : JSON.stringify(value)
}

/** Splits a value into messages of at most `maxBytes`. Returns no parts if that limit is too small. */
export function split(value: unknown, maxBytes: number): {value: string; headers: Record<string, string>}[] {
  if (maxBytes < 2 * ENVELOPE_BYTES_MAX) return []

  const size = Math.min(PART_BYTES_MAX, Math.floor((maxBytes - ENVELOPE_BYTES_MAX) / ESCAPE_BYTES_MAX))
  const bytes = new TextEncoder().encode(textOf(value))
  const decoder = new TextDecoder('utf-8', {ignoreBOM: true})
  const isWithinCharacter = (at: number): boolean => (bytes[at] ?? 0) >> 6 === 0b10

  const texts: string[] = []
  let start = 0
  while (start < bytes.length) {
    let end = start + size
    while (isWithinCharacter(end)) end--
    texts.push(decoder.decode(bytes.subarray(start, end)))
    start = end
  }

  const kind = typeof value === 'string' ? {} : {[IS_JSON]: 'true'}
  return texts.map((value, n) => ({value, headers: {[PART]: `${n + 1}/${texts.length}`, ...kind}}))
}

/** Returns a part's number and the count of parts, or an empty list for an ordinary message. */
export function partOf({headers = {}}: Partial<Message>): number[] {
  const [number = 0, count = 0] = `${headers[PART]}`.split('/').map(Number)
  return number > 0 && number <= count ? [number, count] : []
}

/** The parts of a value that have arrived so far. */
interface UnfinishedValue {
  readonly text: string
  readonly parts: number
  /** The `seq` that the topic's next message must have. */
  readonly nextSeq: number | undefined
}

const NOT_BEGUN: UnfinishedValue = {text: '', parts: 0, nextSeq: undefined}

/**
 * Creates a function that reassembles split values from each topic's messages, in order. It returns an ordinary message
 * unchanged, the whole value for a last part, and nothing for other parts. It throws `piece-incomplete` at a last part
 * if earlier ones are missing.
 */
export function createJoiner(parse: (json: string) => unknown = JSON.parse): (message: Message) => Message | undefined {
  const unfinished = new Map<string, UnfinishedValue>()

  return (message) => {
    const {topic, seq, value, end} = message
    const [number, count] = partOf(message)
    const before = number === 1 ? {text: '', parts: 0, nextSeq: seq} : (unfinished.get(topic) ?? NOT_BEGUN)
    unfinished.delete(topic)

    const text = number ? `${before.text}${value}` : before.text
    const isNextPart = !number || number === before.parts + 1
    const isIntact = seq === before.nextSeq && isNextPart && text.length <= EVENT_CHARS_MAX

    if (number && number === count) {
      const {[PART]: _, [IS_JSON]: isJson, ...headers} = message.headers
      try {
        if (isIntact) return {...message, headers, value: isJson ? parse(text) : text}
      } catch {
        // Invalid JSON is reported like a missing part.
      }
      throw new ReplError('piece-incomplete', topic)
    }

    if (isIntact && !end) unfinished.set(topic, {text, parts: number ?? before.parts, nextSeq: seq + 1})
    return number ? undefined : message
  }
}
