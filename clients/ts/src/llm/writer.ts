import {systemClock} from '../basics/clock.js'
import {RefusedError, ReplError} from '../basics/error.js'
import {randomKey} from '../basics/random.js'
import {sleep} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import {contextOf} from '../client/internals.js'
import {createPublisherQueue, type PublisherOptions} from '../functions/create-publisher.js'
import type {Acknowledgement} from '../protocol/message.js'
import {EVENT_CHARS_MAX} from '../protocol/parser.js'
import {heartbeat, split, textOf} from '../protocol/parts.js'
import {linger, type Linger, type Lingerers} from '../publishing/linger.js'
import {BATCH_LINES_MAX, MESSAGE_BYTES_MAX, messageJson} from '../publishing/outgoing-message.js'
import type {Outgoing} from '../publishing/queue.js'
import type {Piece} from './progress.js'

/** The retry timeout for the final message that reports a failure. */
const FAILURE_PATIENCE_MS = 30_000

/** After this much text, the writer stops reading its source until the backlog is stored. */
const BACKLOG_CHARS_MAX = 1_048_576

/**
 * Stores the chunks of one LLM response in order. Each message's key and `writerSeq` state its position in the
 * response. If several writers compete for a topic, the broker therefore rejects the first chunk that differs from a
 * stored one.
 */
export interface Writer {
  /** Aborts when a message has failed. `flush` then says why. */
  readonly failed: AbortSignal
  /** Whether this writer has stored any message that the topic didn't have yet. */
  readonly hasStored: boolean
  /** Queues a chunk, and resolves when the writer is ready for the next. */
  write(piece: Piece): Promise<void>
  /** Queues a heartbeat after each interval without a chunk. Returns a function that stops that. */
  startHeartbeats(intervalMs: Promise<number | undefined>): () => void
  flush(): Promise<void>
  end(): Promise<void>
  endAsFailed(cause: string): Promise<void>
}

export interface WriterOptions {
  readonly hasUserChanged: (() => boolean) | undefined
  readonly signal: AbortSignal | undefined
  /** Whether messages get random keys and no writer seq, so that they never conflict with another writer's. */
  readonly append: boolean | undefined
  readonly lingerMs: number | undefined
}

interface Entry extends Outgoing {
  readonly isPart?: boolean
}

export function createWriter(
  client: Pick<Client, 'request' | 'onState'>,
  topic: string,
  {hasUserChanged, signal, append, lingerMs}: WriterOptions,
): Writer {
  const prefix = append ? randomKey() : 'piece'
  const failure = new AbortController()
  const lingerers: Lingerers = contextOf(client)?.lingerers ?? new Map()
  /** Messages that are not acknowledged, in their order. */
  const backlog: Entry[] = []
  /** Pending while the backlog is being stored. After a failure it stays rejected. */
  let storing: Promise<void> | undefined
  /** The wait of the unsent chunks. */
  let lingering: Linger | undefined
  let pieces = 0
  let acknowledged = 0
  let charsSinceFlush = 0
  let lastSeq = 0
  let hasStored = false
  let hasEnded = false

  const nextKey = (): string => `${prefix}-${pieces + 1}`

  /**
   * Removes the first message from the backlog. Returns `false` if its `seq` hasn't increased, which means that the
   * topic was deleted and created again.
   */
  const acknowledge = ({seq, repeated}: Acknowledgement): boolean => {
    // The broker doesn't reveal an inbox's `seq` to publishers, so the order can't be checked there.
    const follows = !seq || seq > lastSeq
    hasEnded = !!backlog.shift()?.end
    hasStored ||= !repeated
    lastSeq = seq
    acknowledged++
    return follows
  }

  /**
   * Replaces the first message with its parts, if it was refused for its size. It can't be split in advance, because
   * the client learns the node's size limit only from the rejection.
   */
  const splitFirst = (error: unknown): void => {
    const [first] = backlog
    const isTooLarge = error instanceof RefusedError && error.status === 413
    if (!isTooLarge || !first || first.isPart || first.end) throw error

    const {value, type} = JSON.parse(first.json) as Piece
    const parts = split(value, Number(error.problem['maxBytes'] ?? Infinity)).map((part, n) => ({
      json: messageJson({...part, type}),
      key: n ? `${first.key}.${n + 1}` : first.key,
      isPart: true,
    }))
    // A single part would be no smaller.
    if (parts.length < 2) throw error

    const later = backlog.splice(0).slice(1)
    for (const entry of [...parts, ...later]) backlog.push(entry)
  }

  /** Sends what is in the backlog now, up to the first message that fails. */
  const send = async (options: PublisherOptions): Promise<void> => {
    const queue = createPublisherQueue(client, topic, {...options, stopOnFailure: true})
    const results = backlog.map(({json, key, end}, n) => {
      const writerSeq = append ? undefined : acknowledged + n + 1
      return queue.add({json, key, end, writerSeq, hasUserChanged}).result
    })
    const settled = await Promise.allSettled(results)

    // If the topic was deleted meanwhile, a publish may have created it again.
    let wasRecreated = false
    for (const result of settled) {
      if (result.status === 'rejected') continue
      const follows = acknowledge(result.value)
      if (!follows) wasRecreated = true
    }
    if (wasRecreated) throw new ReplError('topic-deleted', 'the first pieces were deleted')

    const failed = settled.find((result) => result.status === 'rejected')
    if (failed) splitFirst(failed.reason)
  }

  const storeSoon = async (): Promise<void> => {
    while (backlog.length > 0) {
      await lingering?.over
      lingering = undefined
      await send(signal ? {signal} : {})
    }
    storing = undefined
  }

  const enqueue = (json: string): void => {
    backlog.push({json, key: nextKey()})
    pieces++
    lingering ??= linger(lingerers, lingerMs)
    if (!storing) {
      storing = storeSoon()
      storing.catch(() => failure.abort())
    }
  }

  const beat = async (intervalMs: number | undefined, stopped: AbortSignal): Promise<void> => {
    while (intervalMs) {
      const piecesBefore = pieces
      await sleep(systemClock, intervalMs, stopped)
      if (pieces === piecesBefore && !stopped.aborted) enqueue(messageJson(heartbeat()))
    }
  }

  const flush = async (): Promise<void> => {
    lingering?.hurry()
    await storing
  }

  /** Sends the final message. If messages were rejected, it reuses the key and writer seq of the first of them. */
  const end = (message: {value: unknown; headers?: object}, options: PublisherOptions): Promise<void> => {
    const [refused] = backlog.splice(0)
    backlog.push({json: messageJson({...message, end: true}), key: refused?.key ?? nextKey(), end: true})
    return send(options)
  }

  return {
    failed: failure.signal,
    get hasStored() {
      return hasStored
    },
    async write({value, type}) {
      const json = messageJson({value, type})
      const isTooLarge =
        json.length > MESSAGE_BYTES_MAX && new TextEncoder().encode(textOf(value)).length > EVENT_CHARS_MAX
      if (isTooLarge) throw new RangeError('an event is too large: the limit is 16 MiB')

      enqueue(json)

      // A fast source has to wait for the broker now and then, so that the backlog stays bounded.
      charsSinceFlush += json.length
      if (pieces % BATCH_LINES_MAX === 0 || charsSinceFlush > BACKLOG_CHARS_MAX) {
        charsSinceFlush = 0
        lingering?.end()
        await storing
      }
    },
    startHeartbeats(intervalMs) {
      const stop = new AbortController()
      intervalMs.then((ms) => beat(ms, stop.signal)).catch(() => {})
      return () => stop.abort()
    },
    flush,
    end() {
      const wait = linger(lingerers, lingerMs)
      wait.hurry()
      storing = wait.over.then(() => end({value: null}, {}))
      return storing
    },
    async endAsFailed(cause) {
      const options = {patienceMs: FAILURE_PATIENCE_MS}
      await flush().catch(() => {})

      try {
        // Resend the unacknowledged messages. An earlier attempt may have stored some, and the final message needs the
        // writer seq that follows the last stored one.
        while (backlog.length > 0) await send(options)
      } catch (error) {
        if (!(error instanceof RefusedError)) throw error
        // Give up if the token was rejected, since it stays unknown which messages are stored. A 403 without a problem
        // `type` is a firewall's objection to one chunk, so the final message can still be sent.
        if (error.status === 401 || (error.status === 403 && error.problem['type'])) throw error
      }

      if (!hasEnded) await end({value: cause, headers: {'repl.end': 'failed'}}, options)
    },
  }
}
