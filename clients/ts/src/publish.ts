import {toJson} from './json.js'

/**
 * How long a publish is retried by default. The broker remembers idempotency keys for ten minutes; retrying for longer
 * could store a message twice.
 */
export const PUBLISH_RETRY_TIMEOUT_MS = 9 * 60_000

/** The largest `--message-bytes-max`. */
export const MESSAGE_BYTES_MAX = 1_048_576

/** The broker's limits for a batch. */
export const BATCH_LINES_MAX = 1_000
export const BATCH_BYTES_MAX = 4_194_304

/** The options of a single message, which are published along with its value. */
export interface MessageOptions {
  /**
   * The idempotency key: a message that is sent repeatedly with the same key is stored only once. Default: random. If
   * you provide your own key, you can safely repeat the publish within ten minutes, even after a reload or restart.
   */
  readonly key?: string
  /** Headers that subscribers get with the message. */
  readonly headers?: Readonly<Record<string, string>>
  /** The message's type: the event name that an `EventSource` sees. */
  readonly type?: string
  /** Whether this is the last message of the topic. The broker rejects later messages (`topic-ended`). */
  readonly end?: boolean
}

export interface PublishOptions extends MessageOptions {
  /** Aborts the publish. The message may be stored anyway, even after messages that were published later. */
  readonly signal?: AbortSignal
  /** The retry timeout, in milliseconds. Default: nine minutes, since the broker detects duplicates for ten minutes. */
  readonly patienceMs?: number
  /**
   * Use this when only the newest value matters, as with mouse positions. The message replaces a queued `latest`
   * message of the same topic and `type`, and both `publish` calls get the result of the newer message. The message has
   * no idempotency key, and `patienceMs` defaults to 2,000.
   */
  readonly latest?: boolean
}

export function topicPath(topic: string): string {
  return `/topics/${encodeURIComponent(topic)}`
}

/** The JSON body of a publish. `undefined` is not JSON: as a value it becomes `null`, elsewhere it is left out. */
export function messageJson({value = null, ...rest}: {value: unknown; [name: string]: unknown}): string {
  return toJson({value, ...rest})
}
