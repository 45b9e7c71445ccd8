import {RefusedError, ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {abortable} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import {contextOf} from '../client/internals.js'
import {getTopic} from '../functions/topics.js'
import type {InputOf, TopicMap, TopicOf} from '../protocol/topic-map.js'
import {userChanged} from '../requests/request.js'
import {watchUser} from '../requests/token.js'
import {WRITER_FAILED} from './progress.js'
import {failureReportedBy} from './sdk.js'
import {openSource} from './source.js'
import {createWriter} from './writer.js'

/** The maximum length of the error message that is published when `pipe` fails. */
const CAUSE_CHARS_MAX = 1_000

/** Options of {@link pipe}. */
export interface PipeOptions {
  /** Aborting this signal cancels the source, and ends the topic with the header `"repl.end": "failed"`. */
  readonly signal?: AbortSignal | undefined
  /**
   * Appends to the topic's existing chunks, for example when a job resumes from a checkpoint. By default, `pipe`
   * assumes that its source starts at the first chunk of the LLM response: it skips chunks that are already stored, and
   * stops if the topic holds different chunks. `append` turns off both checks.
   */
  readonly append?: boolean | undefined
  /**
   * How long to collect chunks for a batch, in milliseconds. Default: 30, and up to 50 while many responses share
   * the request. Increase this time where the number of requests is limited, as in a Cloudflare Worker.
   */
  readonly lingerMs?: number | undefined
}

/** How a {@link pipe} has ended. */
export interface PipeResult {
  /**
   * Whether `pipe` stopped early, either because the topic was ended (for example by a stop button or
   * `endAfterSeconds`), or because another writer is publishing to it.
   */
  readonly stopped: boolean
  /**
   * Why `pipe` stopped. `lost`: the topic holds another writer's response, which may still be in progress.
   * `already-ended`: the topic had ended before this writer stored its first chunk. The property is absent if the topic
   * was ended after this writer had stored a chunk.
   */
  readonly reason?: 'lost' | 'already-ended'
}

/**
 * Publishes a source to a topic, in order and exactly once, and then ends the topic with a final message whose value is
 * `null`. The source is either an async iterable of values, such as the stream of an SDK, or a `Response` with
 * Server-Sent Events. Each event's `event` field becomes the message's `type`, and its `data` field becomes the value.
 *
 * Each value or event of the source is called a chunk. A chunk that is too large for one message is stored in parts,
 * which readers reassemble. `pipe` stops if somebody else ends the topic, or if another writer (such as a second call
 * of `pipe`) has stored a different chunk at the same position. It notices this when it publishes its next chunk, and
 * then cancels the source.
 *
 * After a failure, the final message has the header `"repl.end": "failed"`. Readers learn the cause only if the
 * source's own events have shown it, and never get the text of an exception.
 *
 * @throws {ReplError} `source-failed`: the source has a status other than 2xx, is truncated, or reports an error.
 * @throws {ReplError} `topic-deleted`: the topic was deleted while `pipe` was running, and a later chunk has recreated
 * it.
 * @throws {ReplError} `topic-used`: nothing was stored, since the topic has ended with another response.
 * @throws The source's error, the error that kept a chunk from being stored, or the signal's abort reason.
 */
export async function pipe<Map extends TopicMap, Name extends TopicOf<Map>>(
  client: Client<Map>,
  topic: Name,
  source: Response | AsyncIterable<InputOf<Map, Name>> | Promise<Response | AsyncIterable<InputOf<Map, Name>>>,
  options: PipeOptions = {},
): Promise<PipeResult> {
  checkOptions('pipe', options, ['signal', 'append', 'lingerMs'])
  return pipeWithHeartbeats(client, topic, source, options)
}

/** @param heartbeatMs Resolves with the interval of heartbeats, or with `undefined` if the topic needs none. */
export async function pipeWithHeartbeats<Map extends TopicMap, Name extends TopicOf<Map>>(
  client: Client<Map>,
  topic: Name,
  source: unknown,
  {signal, append, lingerMs}: PipeOptions,
  heartbeatMs?: Promise<number | undefined>,
): Promise<PipeResult> {
  const {pieces, cancel} = openSource(source)
  const tokens = contextOf(client)?.tokens
  const hasUserChanged = tokens && watchUser(tokens)
  const writer = createWriter(client, topic, {hasUserChanged, signal, append, lingerMs})
  const stopHeartbeats = heartbeatMs && writer.startHeartbeats(heartbeatMs)
  /**
   * The error that the source has thrown. A source that calls the broker itself can throw the same error codes as the
   * writer, so the code alone doesn't show which of them failed.
   */
  let sourceError: unknown
  let isEmpty = true

  const copy = async (): Promise<void> => {
    for (;;) {
      const read = pieces.next().catch((error: unknown) => {
        sourceError = error
        return Promise.reject(error)
      })
      const next = await abortable(signal, abortable(writer.failed, read))
      if (hasUserChanged?.()) throw userChanged()
      if (next.done) return

      isEmpty = false
      const {value, type} = next.value
      await writer.write({value: client.check(topic, value as InputOf<Map, Name>), type})
    }
  }

  const ended = (): PipeResult => (writer.hasStored ? {stopped: true} : {stopped: true, reason: 'already-ended'})

  const lost = async (): Promise<PipeResult> => {
    if (writer.hasStored) return {stopped: true, reason: 'lost'}

    // Only a writer that is still at work may be another attempt at the same response.
    const other = await getTopic(client, topic).catch(() => undefined)
    if (!other || other.ended) {
      throw new ReplError('topic-used', `${topic} holds another response: give each response a topic of its own`)
    }
    console.warn(
      `repl: pipe stored nothing, since ${topic} has another writer's pieces. To continue it, set append: true`,
    )
    return {stopped: true, reason: 'lost'}
  }

  const release = tokens?.hold()
  try {
    // If both `copy` and `flush` fail, the error of `flush` is thrown, since it concerns an earlier chunk.
    await copy().finally(() => {
      stopHeartbeats?.()
      cancel().catch(() => {})
      return writer.flush()
    })
    await writer.end()
    if (isEmpty) console.warn(`repl: the source of ${topic} is empty, so its answer has no pieces`)
    return {stopped: false}
  } catch (error) {
    const code = error !== sourceError && codeOf(error)
    if (isTaken(code)) return await lost()
    if (code === 'topic-ended') return ended()
    // The next user must not end the previous one's topic.
    if (code === 'user-changed') throw error

    // If the topic can't be ended now, the broker ends it after its `endAfterSeconds`.
    const refusal = await writer.endAsFailed(causeOf(error)).catch(codeOf)
    // If the broker has forgotten an idempotency key, or a proxy has rejected a retry, a chunk may have been stored
    // without an acknowledgement. A conflict then doesn't prove that there is another writer.
    const isInDoubt = code === 'key-forgotten' || (error instanceof RefusedError && !error.problem['type'])
    if (isTaken(refusal) && !signal?.aborted && !isInDoubt) return await lost()
    // A source that publishes to this topic itself may have noticed first that the topic has ended.
    if (refusal === 'topic-ended' && codeOf(error) === refusal) return ended()
    throw error
  } finally {
    release?.()
  }
}

/** Whether an error code means that another writer has stored a different chunk at this position. */
function isTaken(code: unknown): boolean {
  return code === 'key-reused' || code === 'writer-seq-reused'
}

function codeOf(error: unknown): string | undefined {
  return error instanceof ReplError ? error.code : undefined
}

/** Returns what readers are told of an error. The text of an exception may hold secrets, so it is never passed on. */
function causeOf(error: unknown): string {
  const reported = error instanceof ReplError ? error : failureReportedBy(error)
  const isForReaders = reported?.code === 'source-failed' && reported.cause === undefined
  return isForReaders ? [...reported.message].slice(0, CAUSE_CHARS_MAX).join('') : WRITER_FAILED
}
