// Decides which gaps make a `for await` loop throw, if the application doesn't handle gaps itself.
import {ReplError} from '../basics/error.js'
import type {Gap, Topic} from '../protocol/message.js'
import {topicPath} from '../protocol/topic-path.js'
import type {Requester, RequestOptions} from '../requests/request.js'
import {fieldsOf, type StartPosition} from '../streams/selection.js'

/** What to do about missed messages. */
export interface GapOptions {
  /**
   * Called when messages were missed, before the next message is delivered. Default: the client's `onGap`. Without
   * either, a `for await` loop throws the error `gap`, and a subscription with a handler logs a warning.
   */
  readonly onGap?: (gap: Gap) => void
  /** Continues after a gap without any report. Use this for topics where only the newest value matters. */
  readonly ignoreGaps?: boolean
}

/**
 * Whether a gap before `ready` only says that the requested history begins later than its topics do.
 *
 * @param begun The topics of which the subscription has received a message.
 */
export function isTrimmedStart({reason, topics}: Gap, from: StartPosition, begun: ReadonlySet<string>): boolean {
  const wantsRetained = from === 'earliest' || fieldsOf(from).last !== undefined
  const hasBegun = topics.length > 0 ? topics.some((topic) => begun.has(topic)) : begun.size > 0
  return wantsRetained && reason === 'retention' && !hasBegun
}

/** Whether the broker confirms that these topics keep no messages, so that their readers have to expect gaps. */
export async function keepNothing(
  client: Requester,
  topics: readonly string[],
  options: RequestOptions,
): Promise<boolean> {
  const keepsNothing = (topic: string): Promise<boolean> =>
    client.request({path: topicPath(topic), expects: 'retention', ...options}).then(
      ({body}) => (body as Topic).retention.maxMessages === 0,
      () => false,
    )
  const answers = await Promise.all(topics.map(keepsNothing))
  return answers.length > 0 && answers.every(Boolean)
}

export function gapError(gap: Gap): ReplError {
  const missed = `messages of ${gap.topics.join(', ') || 'some topics'} were missed (${gap.reason})`
  return new ReplError('gap', `${missed}: to continue, pass onGap or ignoreGaps: true`, gap)
}
