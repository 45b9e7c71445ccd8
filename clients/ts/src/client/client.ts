import {checkOptions} from '../basics/known-options.js'
import type {Acknowledgement, Message} from '../protocol/message.js'
import type {UserStatus} from '../protocol/presence-snapshot.js'
import {withoutHiddenFields} from '../protocol/hidden-fields.js'
import {
  schemaOf,
  type InputOf,
  type MapOf,
  type NamesOf,
  type PatternOf,
  type Schemas,
  type TopicMap,
  type TopicOf,
  type ValueOf,
} from '../protocol/topic-map.js'
import {createPublish} from '../publishing/client-publish.js'
import type {PublishOptions} from '../publishing/outgoing-message.js'
import type {SendCombined} from '../publishing/queue.js'
import type {ApiResponse, Request} from '../requests/http.js'
import {request} from '../requests/request.js'
import type {ConnectionState} from '../requests/state.js'
import {createTransport, type Transport} from '../streams/transport.js'
import {watchTopic, watchUsers, type Presence, type PresenceOptions} from '../subscriptions/presence.js'
import {withResubscription} from '../subscriptions/resubscription.js'
import {
  checkSubscribeArguments,
  subscribe,
  type MessageStream,
  type SubscribeOptions,
  type Subscription,
  type TopicSelection,
} from '../subscriptions/subscription.js'
import {createCombining} from './backend.js'
import {createContext, type Context} from './context.js'
import {internals} from './internals.js'
import {CLIENT_OPTION_NAMES, type ClientOptions, type SchemalessOptions} from './options.js'

/** The topic names that a subscription can receive messages from. */
export type SelectedTopics<S> = S extends string
  ? S
  : S extends readonly (infer Name extends string)[]
    ? Name
    : S extends {readonly match: infer Patterns}
      ? NamesOf<Extract<Patterns extends readonly (infer Each)[] ? Each : Patterns, string>> | ExplicitTopics<S>
      : string

/** The topic names in the `topics` property of a {@link TopicSelection} such as `{topics, match}`. */
export type ExplicitTopics<S> = S extends {readonly topics: infer Topics} ? SelectedTopics<Topics> : never

/** A message of a topic. */
export type MessageOf<Map extends TopicMap, Name extends string> = Message<ValueOf<Map, Name>, Name>

/** A client of a broker. It connects with the first subscription; by default, all subscriptions share one stream. */
export interface Client<Map extends TopicMap = TopicMap> {
  /** The state of the connection. */
  readonly state: ConnectionState
  /** Calls `listener` on every change of `state`. Returns a function that removes the listener. */
  onState(listener: (state: ConnectionState) => void): () => void
  /**
   * The broker's time, in milliseconds since 1970, accurate to about 1 s: `client.now() - Date.parse(createdAt)` is the
   * age of a message. The client reads the time from the `Date` header of the stream. Until a stream is open, the
   * method returns this machine's time.
   */
  now(): number
  /** Calls `handler` with each message. */
  subscribe<const S extends TopicSelection<TopicOf<Map>, PatternOf<Map>>>(
    selection: S,
    handler: (message: MessageOf<Map, SelectedTopics<S>>) => void,
    options?: SubscribeOptions,
  ): Subscription
  /**
   * Returns messages to read with `for await`. A slow loop holds up no other subscription. If messages expire before
   * they arrive, the loop throws the error `gap`, unless you pass `onGap` or `ignoreGaps`.
   */
  subscribe<const S extends TopicSelection<TopicOf<Map>, PatternOf<Map>>>(
    selection: S,
    options?: SubscribeOptions,
  ): MessageStream<MessageOf<Map, SelectedTopics<S>>>
  /** Watches the members of a topic that has presence. Watching doesn't make the user a member; subscribing does. */
  presence<Data = unknown>(topic: TopicOf<Map>, options?: PresenceOptions<Data>): Presence<Data>
  /**
   * Calls `handler` with each user's online status, once at the start and then on every change. A user is online while
   * they are a member of any topic.
   */
  status(
    users: string | readonly string[],
    handler: (status: UserStatus) => void,
    options?: Pick<SubscribeOptions, 'onError' | 'signal'>,
  ): Subscription
  /**
   * Publishes a message. The client retries with the same idempotency key until the message is stored or rejected.
   * Publishes to one topic are stored in the order of the calls, whether or not you await them. If a publish fails, a
   * final message (`end: true`) that is queued behind it fails too.
   *
   * @throws {TypeError} JSON would empty a part of the value, such as a `Map`, or turn it into `null`, such as `NaN`.
   */
  publish<Name extends TopicOf<Map>>(
    topic: Name,
    value: InputOf<Map, Name>,
    options?: PublishOptions,
  ): Promise<Acknowledgement>
  /** Sends any other request of the HTTP API (see the broker's `/openapi.json`), and retries until a node responds. */
  request(request: Request): Promise<ApiResponse>
  /**
   * Returns `value` if the topic's schema accepts it as readers will get it: a `Date`, for example, becomes a string.
   * If the schema strips fields, returns the JSON data that a publish would send, which lacks them.
   *
   * @throws {InvalidValueError} The schema rejects the value.
   */
  check<Name extends TopicOf<Map>>(topic: Name, value: InputOf<Map, Name>): InputOf<Map, Name>
  /**
   * Ends all subscriptions permanently. You don't need to close an idle client. Publishes in progress continue, unless
   * the client sends cookies and has no token. Its publishes and other writes then fail with `closed`, because the next
   * cookie may be another user's.
   */
  close(): void
}

/** Creates a client whose topics are typed and checked by schemas. */
export function createClient<const SchemaMap extends Schemas>(
  options: ClientOptions & {readonly topics: SchemaMap},
): Client<MapOf<SchemaMap>>
/**
 * Creates a client. To declare the value type of each topic, pass a type argument:
 * `createClient<{chat: ChatMessage}>(…)`.
 */
export function createClient<Map extends TopicMap = TopicMap>(options: SchemalessOptions): Client<Map>
export function createClient(options: ClientOptions): Client {
  return buildClient(options, createCombining?.())
}

/** @internal Creates a client that opens its own streams. */
export function buildClient(options: ClientOptions, sendCombined: SendCombined | undefined): Client {
  checkOptions('createClient', options, CLIENT_OPTION_NAMES)
  const context = createContext(options, sendCombined)
  return assembleClient(options, context, createTransport(context, options.streamPerSubscription))
}

/** Assembles a client from its parts. */
export function assembleClient({topics}: ClientOptions, context: Context, transport: Transport): Client {
  const {states} = context
  const subscriptionContext = {
    ...context,
    transport: withResubscription(transport, states),
    plainTransport: transport,
    request: (init: Request) => request(context, init),
  }
  const publish = createPublish(context, (topic, value) => client.check(topic, value))

  const client: Client = {
    get state() {
      return states.state
    },
    onState: states.listen,
    // `aheadMs` is how far the broker's clock is ahead of this machine's.
    now: () => context.clock.date() + states.aheadMs,
    subscribe: (
      selection: TopicSelection,
      handler?: ((message: never) => void) | SubscribeOptions,
      options?: SubscribeOptions,
    ) => {
      const hasHandler = typeof handler === 'function'
      const onMessage = hasHandler ? (handler as (message: Message) => void) : undefined
      const given = (hasHandler ? undefined : handler) ?? options ?? {}
      checkSubscribeArguments(selection, given)
      return subscribe(subscriptionContext, selection, onMessage, given) as never
    },
    presence: (topic, options) => watchTopic(subscriptionContext, topic, options as PresenceOptions) as never,
    status: (users, handler, options) => watchUsers(subscriptionContext, [users].flat(), handler, options),
    publish: async (topic, value, options) => publish(topic, value, options),
    request: subscriptionContext.request,
    check(topic, value) {
      const schema = schemaOf(topics, topic)
      return schema ? (withoutHiddenFields(schema, topic, value) as typeof value) : value
    },
    close() {
      context.closing.abort()
      context.tokens.close()
      transport.close()
    },
  }

  internals.set(client.onState, [context, transport, client.request])
  return client
}
