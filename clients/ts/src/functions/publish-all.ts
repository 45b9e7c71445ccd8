import {stopwatch} from '../basics/clock.js'
import {checkOptions} from '../basics/known-options.js'
import {PUBLISH_RETRY_TIMEOUT_MS} from '../basics/limits.js'
import {messageKey} from '../basics/random.js'
import {abortable, within} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import type {Context} from '../client/context.js'
import {contextOf} from '../client/internals.js'
import type {Acknowledgement} from '../protocol/message.js'
import type {InputOf, TopicMap, TopicOf} from '../protocol/topic-map.js'
import {
  BATCH_BYTES_MAX,
  BATCH_LINES_MAX,
  messageJson,
  type MessageOptions,
  type PublishOptions,
} from '../publishing/outgoing-message.js'
import {slotTimeout} from '../publishing/topic-order.js'
import type {ApiResponse, Request} from '../requests/http.js'
import {REQUEST_OPTION_NAMES} from '../requests/request.js'
import {userOf, watchUser} from '../requests/token.js'
import type {AnyClient} from './topics.js'

/** A message for {@link publishAll}: a topic, a value of that topic's type, and options. */
export type TopicMessage<Map extends TopicMap = TopicMap, Name extends string = TopicOf<Map>> = Name extends unknown
  ? MessageOptions & {readonly topic: Name; readonly value: InputOf<Map, Name>}
  : never

/**
 * Publishes up to 1,000 messages and 4 MiB to any topics. The publish is atomic: either all messages are stored,
 * consecutively and exactly once, or none is. Resolves with an acknowledgement for each message, in the same order.
 *
 * Each topic stores the client's publishes in the order of the calls, so this call waits for earlier ones to its topics.
 *
 * @throws {RefusedError} If one message caused the rejection, `problem.topic` is that message's topic, and
 * `problem.line` is its position in `messages`, counted from 1.
 * @throws {RangeError} There are too many messages or bytes. The client never splits the messages into several
 * requests, because the publish would no longer be atomic.
 */
export async function publishAll<Map extends TopicMap>(
  client: Client<Map>,
  messages: readonly TopicMessage<Map>[],
  options: Pick<PublishOptions, 'signal' | 'patienceMs'> = {},
): Promise<(Acknowledgement & {readonly topic: string})[]> {
  checkOptions('publishAll', options, REQUEST_OPTION_NAMES)
  const {signal, patienceMs = PUBLISH_RETRY_TIMEOUT_MS} = options
  if (messages.length === 0) return []
  checkLimit(messages.length, BATCH_LINES_MAX, 'messages')

  const lines = messages.map(({topic, value, headers, type, end, key = messageKey()}) =>
    messageJson({topic, value: client.check(topic as TopicOf<Map>, value), headers, type, end, key}),
  )
  const body = lines.join('\n')
  checkLimit(new TextEncoder().encode(body).length, BATCH_BYTES_MAX, 'bytes')

  const headers = {'Content-Type': 'application/x-ndjson'}
  const request = {
    method: 'POST',
    path: '/messages',
    headers,
    body,
    signal,
    patienceMs,
    expects: 'seq',
    topics: messages.map(({topic}) => topic),
  }
  const context = contextOf(client)
  const response = await (context ? sendInOrder(client, context, request) : client.request(request))
  return (response.body as {messages: (Acknowledgement & {topic: string})[]}).messages
}

/** Sends a request after the earlier publishes to its topics, and before the later ones. */
async function sendInOrder(
  client: AnyClient,
  {clock, tokens, takeSlot}: Context,
  request: Request & {readonly topics: readonly string[]; readonly patienceMs: number},
): Promise<ApiResponse> {
  const slots = request.topics.map((topic) => takeSlot(topic, request))
  const earlier = slots.flatMap((slot) => slot.earlier ?? [])
  const leave = (): void => slots.forEach((slot) => slot.leave())
  if (earlier.length === 0) return client.request(request).finally(leave)

  // Find out now who is publishing, since the user may change while the call waits.
  const release = tokens.hold()
  const {presumedUser} = tokens
  const hasUserChanged = watchUser(tokens)
  let user: string | undefined
  tokens.get().then(
    (token) => (user = userOf(token)),
    () => (user = presumedUser),
  )
  const isOfPreviousUser = (): boolean => hasUserChanged() || (user !== undefined && user !== tokens.user)

  try {
    const waitedMs = stopwatch(clock)
    await within(clock, request.patienceMs, abortable(request.signal, Promise.all(earlier)), slotTimeout())
    return await client.request({...request, patienceMs: request.patienceMs - waitedMs(), isOfPreviousUser})
  } finally {
    leave()
    release()
  }
}

function checkLimit(count: number, max: number, unit: string): void {
  if (count > max) throw new RangeError(`publishAll takes at most ${max} ${unit}, not ${count}`)
}
