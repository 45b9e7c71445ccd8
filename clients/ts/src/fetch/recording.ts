import {parseJson} from '../basics/json.js'
import {createParser, type StreamEvent} from '../protocol/parser.js'
import {eventsOf} from './route.js'

/** A longer text wouldn't fit into `sessionStorage`, so it isn't kept in memory either. */
const RECORDED_CHARS_MAX = 5 * 1024 * 1024

/**
 * How a response begins. `run`: with the run's first event, or the run has ended without one. `lost`: the broker no
 * longer has the beginning of the run, or has never had it. `other`: the response is no stream, or has broken.
 */
export type Beginning = 'run' | 'lost' | 'other'

/** A run's response, which is copied on its way to the framework. */
export interface Recording {
  readonly response: Response
  readonly beginning: Promise<Beginning>
  /** Resolves when the body is over. The value is its text, unless events are missing or the text is too long. */
  readonly text: Promise<string | undefined>
}

export function record(response: Response): Recording {
  const {status, statusText, headers} = response
  const reader = eventsOf(response)?.getReader()
  if (!reader) {
    const isGone = status === 404 || status === 410
    return {response, beginning: Promise.resolve(isGone ? 'lost' : 'other'), text: Promise.resolve(undefined)}
  }

  let begin!: (beginning: Beginning) => void
  const beginning = new Promise<Beginning>((resolve) => (begin = resolve))
  let controller!: ReadableStreamDefaultController<Uint8Array>
  const body = new ReadableStream<Uint8Array>({
    start: (started) => void (controller = started),
    cancel: (reason) => reader.cancel(reason),
  })

  const copy = async (): Promise<string | undefined> => {
    const decoder = new TextDecoder()
    let text = ''
    let isWhole = true
    let hasEvent = false
    const event = (event: StreamEvent): void => {
      isWhole &&= !reportsLoss(event, hasEvent)
      begin(isWhole ? 'run' : 'lost')
      hasEvent = true
    }
    const parse = createParser({event, retry() {}})

    for (;;) {
      const {done, value} = await reader.read()
      if (done) break
      controller.enqueue(value)
      parse(value)
      isWhole &&= text.length < RECORDED_CHARS_MAX
      if (isWhole) text += decoder.decode(value, {stream: true})
    }

    // This throws if the framework has cancelled the body, which also ends the loop.
    controller.close()
    begin('run')
    return isWhole ? text : undefined
  }

  const text = copy().catch((error: unknown) => {
    controller.error(error)
    begin('other')
    return undefined
  })
  return {response: new Response(body, {status, statusText, headers}), beginning, text}
}

/** Whether an event says that events of the run are missing. A failure of the writer loses none. */
function reportsLoss({type, data}: StreamEvent, hasEarlierEvent: boolean): boolean {
  if (type !== 'error') return false

  const {code, reason} = Object(Object(parseJson(data)).error) as {code?: unknown; reason?: unknown}
  // The broker can't tell a run that it has forgotten from a writer that has never published.
  const hasWriterFailed = reason === 'failed' || (reason === 'idle' && hasEarlierEvent)
  return code === 'topic-incomplete' && !hasWriterFailed
}
