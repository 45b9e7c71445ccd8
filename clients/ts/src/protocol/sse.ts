/** An SSE comment. No blank line follows it, because some SDKs would then see an empty event. */
export const COMMENT = ':\n'

/**
 * The comments that enclose the events of a `response`. The first promises the second, so that `resumingFetch` can tell
 * the true end from a cut that a proxy has turned into a normal end. The Python client sends the same lines.
 */
export const BEGIN_LINE = ': repl.begin'
export const END_LINE = ': repl.end'

/** The code of the `error` event that tells a reader to resume. */
export const INTERRUPTED = 'stream-interrupted'

/** A Server-Sent Event to write. */
export interface OutgoingEvent {
  readonly type?: string | undefined
  readonly id?: string | undefined
  readonly data: string
}

export function encodeEvent({type, id, data}: OutgoingEvent): string {
  const lines = data.replace(/\r\n|\r|\n/g, '\ndata: ')
  return `${type ? `event: ${type}\n` : ''}${id ? `id: ${id}\n` : ''}data: ${lines}\n\n`
}
