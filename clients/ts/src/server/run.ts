import {ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import type {Client} from '../client/client.js'
import {contextOf} from '../client/internals.js'
import {getTopic} from '../functions/topics.js'
import {pipeWithHeartbeats} from '../llm/pipe.js'
import {response, untilEnded, type ResponseOptions} from '../llm/response.js'
import {topicName, type Id} from './topic-name.js'

/** A writer checks this often within its topic's idle time whether it has been silent, and then sends a heartbeat. */
const HEARTBEATS_PER_IDLE_TIME = 4

/** The interval of heartbeats if the topic's settings can't be read. */
const HEARTBEAT_MS_DEFAULT = 10_000

/**
 * Calls the model or the agent, and returns a source for `pipe`. The signal aborts when the run stops or ends.
 */
export type RunSource = (
  signal: AbortSignal,
) => Response | AsyncIterable<unknown> | Promise<Response | AsyncIterable<unknown>>

/** Options of {@link runOf}. */
export interface RunOptions {
  /** The first level of the topics' names. Default `answers`. */
  readonly prefix?: string | undefined
}

/** One run of a model or an agent. Any instance of the application can start, read or stop it. */
export interface Run {
  /** The topic that has the run's events. */
  readonly topic: string
  /**
   * Pipes the source to the topic in the background, unless the run was already started or stopped. Resolves as soon as
   * that is decided. `finished` resolves when this call's work is done, for a serverless host's `waitUntil`. If the run
   * fails, its readers are told so, and the error is logged with `console.error`. Heartbeats keep the topic from ending
   * while the source is silent.
   */
  start(source: RunSource): Promise<{readonly finished: Promise<void>}>
  /** Reads the run with {@link response}. Reading never starts a run. */
  response(options?: ResponseOptions): Promise<Response>
  /**
   * Ends the run without an error, and aborts its source. It does nothing if the run has ended.
   *
   * @param lastEvent An event that tells the readers of the stop. Default: none.
   */
  stop(lastEvent?: unknown): Promise<void>
}

/**
 * Returns the run of a user that has this id. Each pair of user and id has topics of its own, one level below
 * `answers:`, so an id from a request can't select another user's run.
 *
 * @throws {TypeError} The user or the id is not a non-empty string, a safe integer or a `bigint`.
 * @throws {RangeError} The two are too long for a topic's name.
 */
export function runOf(client: Pick<Client, 'onState'>, user: Id, id: Id, options: RunOptions = {}): Run {
  checkOptions('runOf', options, ['prefix'])
  const {prefix = 'answers'} = options
  const context = contextOf(client)
  if (!context) throw new TypeError('runOf needs a client of createClient')

  // The outer call escapes the colons of the inner name, which becomes a single level.
  const topic: string = topicName(prefix, topicName(user, id))
  const claimTopic: string = topicName(prefix, topicName(user, id, 'claim'))
  const untyped = client as Client

  /** Returns whether this call has ended the topic. Only one call can. */
  const end = (name: string, value: unknown): Promise<boolean> =>
    untyped.publish(name, value, {end: true}).then(
      () => true,
      (error: unknown) => (error instanceof ReplError && error.code === 'topic-ended' ? false : Promise.reject(error)),
    )

  /** The run's topic may not exist yet, but its claim has the same policy. */
  const heartbeatMs = async (signal: AbortSignal): Promise<number | undefined> => {
    const claim = await getTopic(untyped, claimTopic, {signal}).catch(() => undefined)
    if (!claim) return HEARTBEAT_MS_DEFAULT

    const idleSeconds = claim.endAfterSeconds ?? claim.expireAfterSeconds
    return idleSeconds && (idleSeconds * 1_000) / HEARTBEATS_PER_IDLE_TIME
  }

  const write = async (source: RunSource): Promise<void> => {
    const stop = new AbortController()
    const {signal} = stop
    // `pipe` notices a stop only at its next chunk, which a tool call may delay. It still does if the watch fails.
    untilEnded(context, topic, signal).then(
      () => stop.abort(),
      () => {},
    )

    try {
      await pipeWithHeartbeats(untyped, topic, open(source, signal), {signal}, heartbeatMs(signal))
    } catch (error) {
      if (!signal.aborted) console.error(`repl: the run ${topic} has failed:`, error)
    } finally {
      stop.abort()
    }
  }

  return {
    topic,
    async start(source) {
      const isFirst = await end(claimTopic, null)
      return {finished: isFirst ? write(source) : Promise.resolve()}
    },
    response: (options) => response(client, topic, options),
    async stop(lastEvent = null) {
      // The claim keeps a delayed request from starting the run.
      await Promise.all([end(claimTopic, null), end(topic, lastEvent)])
    },
  }
}

/** Turns an exception into a source that fails, so that the readers learn of it. */
function open(source: RunSource, signal: AbortSignal): ReturnType<RunSource> {
  try {
    return source(signal)
  } catch (error) {
    return Promise.reject(error)
  }
}
