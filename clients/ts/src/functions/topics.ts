import {RefusedError} from '../basics/error.js'
import {toJson} from '../basics/json.js'
import {checkOptions} from '../basics/known-options.js'
import type {Client} from '../client/client.js'
import type {Retention, Topic} from '../protocol/message.js'
import {topicPath} from '../protocol/topic-path.js'
import {REQUEST_OPTION_NAMES, type RequestOptions} from '../requests/request.js'

/** Settings of a topic other than retention. */
export interface TopicSettings {
  /** Whether the cluster tracks who is subscribed. */
  readonly presence?: boolean
  /**
   * The name of a topic in which the broker records who joins and leaves this topic. Only operators and backends that
   * may publish to the log topic can set this option. `null` turns the log off.
   */
  readonly presenceLog?: string | null
  /** The topic is deleted after this long without a publish. With `null`, the topic never expires. */
  readonly expireAfterSeconds?: number | null
  /**
   * The topic is ended after this many seconds (1 to 86,400) without a publish, in case its publisher has crashed. With
   * `null`, the topic never ends automatically.
   */
  readonly endAfterSeconds?: number | null
  /** The permission required to end the topic. Default `publish`. */
  readonly endPermission?: 'publish' | 'manage'
}

export const SETTING_NAMES = [
  'presence',
  'presenceLog',
  'expireAfterSeconds',
  'endAfterSeconds',
  'endPermission',
] as const

/** The number of open streams of a topic, on all nodes. */
export interface Occupancy {
  readonly topic: string
  readonly streams: number
  /** Whether all nodes responded. */
  readonly complete: boolean
}

/** Any client, whatever value types it declares for its topics. */
export type AnyClient = Pick<Client, 'request'>

/**
 * Creates a topic. Retention limits that you omit get the broker's defaults. If the topic already exists with the same
 * limits, the function returns it.
 *
 * @throws {RefusedError} `topic-exists`: the topic already exists with different limits.
 */
export async function createTopic(
  client: AnyClient,
  name: string,
  retention: Retention = {},
  options: RequestOptions & TopicSettings = {},
): Promise<Topic> {
  const topic = {name, ...settingsOf('createTopic', retention, options)}
  return (await send(client, 'POST', '/topics', 'retention', topic, options)) as Topic
}

/** Returns a topic, or `undefined` if it doesn't exist. */
export async function getTopic(client: AnyClient, name: string, options?: RequestOptions): Promise<Topic | undefined> {
  checkOptions('getTopic', options, REQUEST_OPTION_NAMES)
  const response = send(client, 'GET', topicPath(name), 'retention', undefined, options)
  return (await response.catch(ignore('topic-not-found'))) as Topic | undefined
}

/** Changes a topic's settings. Omitted settings are unchanged. */
export async function changeTopic(
  client: AnyClient,
  name: string,
  retention: Retention,
  options: RequestOptions & TopicSettings = {},
): Promise<Topic> {
  const change = settingsOf('changeTopic', retention, options)
  return (await send(client, 'PATCH', topicPath(name), 'retention', change, options)) as Topic
}

/** Returns the number of open streams of a topic, or `undefined` if the topic doesn't exist. */
export async function getOccupancy(
  client: AnyClient,
  name: string,
  options?: RequestOptions,
): Promise<Occupancy | undefined> {
  checkOptions('getOccupancy', options, REQUEST_OPTION_NAMES)
  const path = `${topicPath(name)}/occupancy`
  const response = send(client, 'GET', path, 'streams', undefined, options)
  return (await response.catch(ignore('topic-not-found'))) as Occupancy | undefined
}

/** Deletes a topic and its messages, if it exists. Subscribers are notified. */
export async function deleteTopic(client: AnyClient, name: string, options?: RequestOptions): Promise<void> {
  checkOptions('deleteTopic', options, REQUEST_OPTION_NAMES)
  await send(client, 'DELETE', topicPath(name), '', undefined, options).catch(ignore('topic-not-found'))
}

/** Lists all topics, or those with a prefix, sorted by the bytes of their names. */
export async function* listTopics(
  client: AnyClient,
  options: RequestOptions & {readonly prefix?: string} = {},
): AsyncGenerator<Topic, void, void> {
  checkOptions('listTopics', options, ['prefix', ...REQUEST_OPTION_NAMES])
  const {prefix = ''} = options
  let page: {topics: readonly Topic[]; next?: string} | undefined
  do {
    const query = new URLSearchParams({prefix, ...(page?.next === undefined ? {} : {after: page.next})})
    page = (await send(client, 'GET', `/topics?${query}`, 'topics', undefined, options)) as {
      topics: readonly Topic[]
      next?: string
    }
    yield* page.topics
  } while (page.next !== undefined)
}

export function checkRetention(retention: Retention | undefined): void {
  checkOptions('retention', retention, ['maxMessages', 'maxBytes', 'maxAgeSeconds'])
}

/** Checks the arguments of the function `owner`, and returns the settings to send. */
function settingsOf(owner: string, retention: Retention, options: RequestOptions & TopicSettings): object {
  const isMisplaced = 'retention' in Object(options) || 'retention' in Object(retention)
  if (isMisplaced) throw new TypeError(`retention: use ${owner}(client, name, {maxMessages: …})`)
  checkRetention(retention)
  checkOptions(owner, options, [...SETTING_NAMES, ...REQUEST_OPTION_NAMES])

  return {retention, ...Object.fromEntries(SETTING_NAMES.map((name) => [name, options[name]]))}
}

/**
 * Sends a JSON request, and returns the response's body. The body must have the property `expects`, unless that is
 * empty.
 */
export async function send(
  client: AnyClient,
  method: string,
  path: string,
  expects: string,
  body: unknown,
  {signal, patienceMs}: RequestOptions = {},
): Promise<unknown> {
  const content = body === undefined ? {} : {headers: {'Content-Type': 'application/json'}, body: toJson(body)}
  return (await client.request({method, path, expects, ...content, signal, patienceMs})).body
}

/** Returns a handler for `catch` that ignores a rejection with this code, and rethrows any other error. */
export function ignore(code: string): (error: unknown) => undefined {
  return (error) => {
    if (!(error instanceof RefusedError) || error.code !== code) throw error
  }
}
