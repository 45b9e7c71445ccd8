/** Maximum length of an event. The broker never exceeds it. */
export const EVENT_CHARS_MAX = 16 * 1024 * 1024

/** A parsed event. `id` is the last one that the stream set, as the standard requires. */
export interface StreamEvent {
  readonly type: string
  readonly data: string
  readonly id: string
}

export interface StreamSink {
  event(event: StreamEvent): void
  /** The server set the reconnection time, in milliseconds. */
  retry(ms: number): void
  /** Receives each line that the standard ignores, such as a comment or an unknown field. */
  other?(line: string): void
}

/**
 * Parses `text/event-stream` as the HTML standard defines it (section 9.2.6), from chunks split at any byte. Input
 * after the last blank line is not an event.
 *
 * @returns A function that takes the next bytes. It throws a `RangeError` if an event exceeds {@link EVENT_CHARS_MAX}.
 */
export function createParser(sink: StreamSink): (chunk: Uint8Array) => void {
  // The decoder removes a byte order mark, and holds back incomplete characters.
  const decoder = new TextDecoder()
  /** The unfinished last line of the previous chunk. */
  let rest = ''
  /** Whether the previous chunk ended with a CR, so that a leading LF belongs to the same line break. */
  let isAfterCr = false
  let type = ''
  let id = ''
  let data: string | undefined

  const parseLine = (text: string): void => {
    if (!text) {
      if (data !== undefined) sink.event({type: type || 'message', data, id})
      type = ''
      data = undefined
      return
    }

    const colon = text.indexOf(':')
    const field = colon < 0 ? text : text.slice(0, colon)
    const value = colon < 0 ? '' : text.slice(colon + (text[colon + 1] === ' ' ? 2 : 1))

    if (field === 'data') data = data === undefined ? value : `${data}\n${value}`
    else if (field === 'id' && !value.includes('\0')) id = value
    else if (field === 'event') type = value
    else if (field === 'retry' && /^\d+$/.test(value)) sink.retry(Number(value))
    else sink.other?.(text)
  }

  return (chunk) => {
    let text = decoder.decode(chunk, {stream: true})
    if (!text) return
    if (isAfterCr && text[0] === '\n') text = text.slice(1)
    isAfterCr = text.endsWith('\r')

    // `rest` has no line end, so only the new text is searched.
    const lines = text.split(/\r\n?|\n/)
    lines[0] = rest + lines[0]
    rest = lines.pop() as string
    lines.forEach(parseLine)
    const isTooLarge = rest.length + (data?.length ?? 0) > EVENT_CHARS_MAX
    if (isTooLarge) throw new RangeError('an event is too large: the limit is 16 MiB')
  }
}
