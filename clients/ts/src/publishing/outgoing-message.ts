import {toJson} from '../basics/json.js'
import {checkOptions} from '../basics/known-options.js'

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

export const MESSAGE_OPTION_NAMES = ['key', 'headers', 'type', 'end'] as const

/** Throws if the options are unknown. They may be the data of `publish(topic, 'event', data)`, as Pusher takes it. */
export function checkPublishOptions(value: unknown, options: PublishOptions): void {
  try {
    checkOptions('publish', options, [...MESSAGE_OPTION_NAMES, 'signal', 'patienceMs', 'latest'])
  } catch (error) {
    if (typeof value === 'string') (error as Error).message += ' (To name an event, use publish(topic, data, {type}).)'
    throw error
  }
}

/** The JSON body of a publish. `undefined` is not JSON: as a value it becomes `null`, elsewhere it is left out. */
export function messageJson({value = null, ...rest}: {value: unknown; [name: string]: unknown}): string {
  return toJson({value, ...rest})
}
