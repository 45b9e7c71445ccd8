import {ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {throwIfAborted} from '../basics/signal.js'
import type {Client, MessageOf} from '../client/client.js'
import {contextOf} from '../client/internals.js'
import type {Cursor} from '../protocol/cursor.js'
import type {Gap, Message} from '../protocol/message.js'
import {createJoiner, partOf} from '../protocol/parts.js'
import {check} from '../protocol/schema.js'
import {schemaOf, type TopicMap, type TopicOf} from '../protocol/topic-map.js'
import {topicPath} from '../protocol/topic-path.js'
import {REQUEST_OPTION_NAMES, type RequestOptions} from '../requests/request.js'
import {gapError, keepNothing, type GapOptions} from '../subscriptions/gaps.js'
import {probeGap} from './gap-probe.js'
import type {AnyClient} from './topics.js'

/** Which part of a topic's history to read. */
export interface HistoryOptions extends RequestOptions, GapOptions {
  /** Only messages after this cursor. */
  readonly after?: Cursor
  /** Only messages before this cursor. */
  readonly before?: Cursor
  /** Newest first. */
  readonly reverse?: boolean
  /**
   * Messages to fetch at a time, 1 to 1,000. Default 100. After a page has failed to arrive, the client requests
   * smaller pages.
   */
  readonly pageSize?: number
  /**
   * Called when `history` skips a value that doesn't match its schema, or that it can't reassemble (`piece-incomplete`).
   * `pipe` splits a large value over several messages, and the first of them may have expired or lie before the `after`
   * cursor. Default: a console warning. If the callback throws, your `for await` loop throws the same error.
   */
  readonly onError?: (error: ReplError) => void
}

/**
 * Returns the cursor of the newest message. Get the cursor *before* you read the state of your own database, and
 * subscribe from `{after: cursor}`, so that you miss no change.
 */
export async function getCursor(client: AnyClient, options?: RequestOptions): Promise<Cursor> {
  checkOptions('getCursor', options, REQUEST_OPTION_NAMES)
  return ((await client.request({path: '/cursor', expects: 'cursor', ...options})).body as {cursor: Cursor}).cursor
}

/**
 * Reads the retained messages of a topic, oldest first by default. The messages are fetched one page at a time, as your
 * `for await` loop needs them.
 *
 * @throws {ReplError} `gap`: messages are gone after the cursor `after`, or between two pages that are read oldest first.
 * `onGap` and `ignoreGaps` prevent this error.
 */
export async function* history<Topics extends TopicMap, Name extends TopicOf<Topics>>(
  client: Client<Topics>,
  topic: Name,
  options: HistoryOptions = {},
): AsyncGenerator<MessageOf<Topics, Name>, void, void> {
  checkOptions('history', options, [
    'after',
    'before',
    'reverse',
    'pageSize',
    'onError',
    'onGap',
    'ignoreGaps',
    ...REQUEST_OPTION_NAMES,
  ])
  const {onError = warn} = options
  const schema = schemaOf(contextOf(client)?.schemas, topic)
  const join = createJoiner()
  const decode = (message: Message): Message | ReplError | undefined => {
    try {
      const whole = join(message)
      return whole && schema ? {...whole, value: check(schema, topic, whole.value)} : whole
    } catch (error) {
      if (error instanceof ReplError) return error
      throw error
    }
  }

  /**
   * Messages that have not been yielded yet, newest first. When reading in reverse, the parts of a large value collect
   * here until its first part arrives.
   */
  const waiting: Message[] = []
  function* release(): Generator<MessageOf<Topics, Name>> {
    const oldestFirst = waiting.splice(0).reverse()
    for (const whole of oldestFirst.map(decode).reverse()) {
      if (whole instanceof ReplError) onError(whole)
      else if (whole) yield whole as MessageOf<Topics, Name>
    }
  }

  for await (const message of readPages(client, topic, options)) {
    const [number = 0, count] = partOf(message)
    const needsEarlierParts = options.reverse && number !== 1 && (waiting.length > 0 || number === count)
    waiting.push(message)
    if (!needsEarlierParts) yield* release()
  }
  yield* release()
}

/** Yields the messages as they are stored, without joining parts. Pages shrink after a failure, and grow again. */
async function* readPages(
  client: Pick<Client, 'request' | 'onState'>,
  topic: string,
  {after, before, reverse = false, pageSize = 100, onGap, ignoreGaps, onError: _, ...options}: HistoryOptions,
): AsyncGenerator<Message> {
  const context = contextOf(client)
  const range: Record<string, string> = {...(after && {after}), ...(before && {before})}
  const compress = context?.compress
  let limit = pageSize

  const withLimit = (): {path: string} => {
    const query = {...range, limit: `${limit}`, reverse: `${reverse}`, ...(compress && {compress: 'gzip'})}
    return {path: `${topicPath(topic)}/messages?${new URLSearchParams(query)}`}
  }
  const shrink = (): {path: string} => {
    limit = Math.ceil(limit / 4)
    return withLimit()
  }

  const reportGap = async (gap: Gap): Promise<void> => {
    const handle = onGap ?? context?.onGap
    if (handle) return handle(gap)
    const isExpected = await keepNothing(client, [topic], options)
    throwIfAborted(options.signal)
    if (!isExpected) throw gapError(gap)
  }

  let lastSeq = NaN
  for (;;) {
    const {body} = await client.request({...withLimit(), expects: 'messages', shrink, ...options})
    const {messages, next} = body as {messages: Message[]; next?: Cursor}

    // A topic loses its oldest messages first, so a reader that goes backwards can miss only those after its last page.
    const mayHaveGap = reverse ? !next : messages[0]?.seq !== lastSeq + 1
    const cursor = range['after']
    const gap = mayHaveGap && cursor && !ignoreGaps && (await probeGap(client, topic, cursor, options))

    if (gap && !reverse) await reportGap(gap)
    yield* messages
    if (gap && reverse) await reportGap(gap)
    if (!next) return

    lastSeq = messages.at(-1)?.seq ?? NaN
    range[reverse ? 'before' : 'after'] = next
    limit = Math.min(limit * 2, pageSize)
  }
}

function warn(error: ReplError): void {
  console.warn(`repl: history skipped a value: ${error.message}`)
}
