import type {Client} from './client.js'
import {RefusedError, ReplError} from './error.js'
import type {Acknowledgement} from './message.js'
import {split} from './parts.js'
import {BATCH_LINES_MAX, messageJson} from './publish.js'
import {createPublisherQueue, type PublisherOptions} from './publisher.js'
import type {Outgoing} from './queue.js'
import type {Piece} from './source.js'

/** How long pieces are collected for a batch. Without it, nearly every token of a model takes a request. */
const LINGER_MS = 30

/** How long a writer that has failed tries to say so. */
const FAILURE_PATIENCE_MS = 30_000

/** A message of up to this size fits the default `--message-bytes-max`, with its key. */
const SMALL_BYTES_MAX = 60_000

/** The largest `--message-bytes-max`. */
const MESSAGE_BYTES_MAX = 1_048_576

/**
 * Stores the pieces of one answer. The key of each is its number, and it is only stored after all before it. So of
 * several writers, one that differs from the topic is refused (`key-reused`) before it has stored anything different.
 */
export interface Writer {
  /** Aborts when a message has failed. `flush` then says why. */
  readonly failed: AbortSignal
  /** Whether a message was new to the topic. */
  readonly hasStored: boolean
  /** Resolves when it can take the next piece. */
  write(piece: Piece): Promise<void>
  flush(): Promise<void>
  end(): Promise<void>
  endAsFailed(cause: string): Promise<void>
}

export function createWriter(
  client: Pick<Client, 'request'>,
  topic: string,
  hasUserChanged: (() => boolean) | undefined,
  signal: AbortSignal | undefined,
): Writer {
  const open = (options: PublisherOptions) => createPublisherQueue(client, topic, {...options, stopOnFailure: true})
  const abortable = signal ? {signal} : {}
  const queue = open({...abortable, lingerMs: LINGER_MS})
  const utf8 = new TextEncoder()
  const failure = new AbortController()
  /** In their order. */
  const unconfirmed = new Set<Outgoing>()
  let count = 0
  let lastSeq = 0
  let hasStored = false
  let hasEnded = false
  let deletion: ReplError | undefined

  const confirm = (message: Outgoing, {seq, repeated}: Acknowledgement): void => {
    unconfirmed.delete(message)
    hasEnded ||= !!message.end
    // A publish may create a deleted topic anew. An inbox doesn't show its `seq`.
    if (seq && seq <= lastSeq) throw (deletion ??= new ReplError('topic-deleted', 'the first pieces were deleted'))
    lastSeq = seq
    hasStored ||= !repeated
  }

  const add = async (message: Outgoing, to = queue): Promise<void> => {
    unconfirmed.add(message)
    if (to.failure) throw to.failure.error
    confirm(message, await to.add({...message, hasUserChanged}).result)
  }

  const send = (message: Outgoing): void => void add(message).catch(() => failure.abort())

  const flush = async (): Promise<void> => {
    await queue.flush()
    if (deletion) throw deletion
  }

  /** Subscribers get a piece as one message if the node takes it: its limit may be raised. */
  const storesWhole = async (message: Outgoing): Promise<boolean> => {
    try {
      await add(message, open(abortable))
      return true
    } catch (error) {
      if (!(error instanceof RefusedError && error.status === 413)) throw error
      unconfirmed.delete(message)
      return false
    }
  }

  const final = (key: string, message: {value: unknown; headers?: object}): Outgoing => ({
    json: messageJson({...message, end: true}),
    key,
    end: true,
  })

  return {
    failed: failure.signal,
    get hasStored() {
      return hasStored
    },
    async write({value, type}) {
      const key = keyOf(count + 1)
      const json = messageJson({value, type})
      const bytes = utf8.encode(json).length
      if (bytes <= SMALL_BYTES_MAX) send({json, key})
      else {
        await flush()
        if (bytes > MESSAGE_BYTES_MAX || !(await storesWhole({json, key})))
          split(value).forEach((part, n) =>
            send({json: messageJson({...part, type}), key: n ? `${key}.${n + 1}` : key}),
          )
      }
      // Back-pressure.
      if (++count % BATCH_LINES_MAX === 0) await flush()
    },
    flush,
    end: () => add(final(keyOf(count + 1), {value: null}), open({})),
    async endAsFailed(cause) {
      const last = open({patienceMs: FAILURE_PATIENCE_MS})
      // Messages without a response may be stored. Only sending them again shows which key is next.
      if (!(queue.failure?.error instanceof RefusedError))
        for (const message of unconfirmed) add(message, last).catch(() => {})
      await last.flush().catch((error: unknown) => {
        if (!(error instanceof RefusedError)) throw error
      })
      if (hasEnded) return
      const [refused] = unconfirmed
      const message = final(refused?.key ?? keyOf(count + 1), {value: cause, headers: {'repl.end': 'failed'}})
      await add(message, open({patienceMs: FAILURE_PATIENCE_MS}))
    },
  }
}

function keyOf(number: number): string {
  return `piece-${number}`
}
