import type {Clock} from '../basics/clock.js'
import type {Gap} from '../protocol/message.js'
import type {Schemas} from '../protocol/topic-map.js'
import type {TokenRequest} from '../requests/needs.js'
import type {UrlSource} from '../requests/nodes.js'
import type {TokenSource} from '../requests/token.js'

/** Options of a client. All times are in milliseconds. */
export interface ClientOptions {
  /**
   * The URL of a node or a proxy, a list of URLs, or a function that returns them. The function is called again when
   * none of the known nodes can be reached. The client discovers the other nodes of the cluster, spreads streams over
   * them, and uses them as fallbacks for other requests. In a browser, `'/'` means the page's own origin.
   */
  readonly url: UrlSource
  /**
   * A bearer token, or a function that fetches one. The client calls the function on first use after being idle, before
   * the token expires, and once after the token is rejected or lacks a permission. If new tokens are rejected too, the
   * client limits itself to a few calls of the function every five seconds.
   */
  readonly token?: TokenSource
  /**
   * Fetches a token for the topics that the client needs now. Use it instead of `token` if a user may access more topics
   * than fit in a token. It is called at the same moments as a `token` function, and takes precedence over `token`.
   */
  readonly tokenFor?: (request: TokenRequest) => string | Promise<string>
  /**
   * The user's id, for brokers that require no token (in development). If the client has a token, the user's id comes
   * from the token instead. When the client subscribes to a topic by name, and the topic has presence, the user becomes
   * a member of that topic.
   */
  readonly as?: string | undefined
  /** Schemas by topic or pattern. They provide the TypeScript types of message values, and validate the values. */
  readonly topics?: Schemas
  /**
   * Called when a subscription, a hook or `history` has missed messages, and has no `onGap` of its own. Without either, a
   * `for await` loop throws the error `gap`.
   */
  readonly onGap?: (gap: Gap) => void
  /**
   * Asks the broker to compress streams and history with gzip, which `fetch` decodes. Don't use compression if somebody
   * may publish to a topic but must not read it, because compressed sizes can reveal the content. Inboxes (the per-user
   * topics of `--inboxes`) are safe from this attack. Default `false`.
   */
  readonly compress?: boolean | undefined
  /**
   * Gives each subscription a stream of its own, for a server that subscribes on behalf of its users. There may then be
   * more than 256 subscriptions. Don't use this option in browsers, which allow only six HTTP/1.1 connections to a
   * server. Default `false`.
   */
  readonly streamPerSubscription?: boolean | undefined
  /**
   * Whether a browser sends its cookies to the broker, as in `fetch`. Set `include` if users have a session cookie, and
   * the broker has another origin than the page. Default `same-origin`.
   */
  readonly credentials?: 'include' | 'same-origin' | 'omit' | undefined
  /** Forces streams or long polling. By default, the client polls only while a proxy buffers its streams. */
  readonly transport?: 'stream' | 'polling' | undefined
  /**
   * The broker's heartbeat interval (`--keep-alive`). A stream that is silent for twice as long is reconnected. Default
   * 15,000.
   */
  readonly keepAliveMs?: number
  /**
   * The request timeout: how long a node may be silent during a request, and how long your `token` and `url` functions
   * may take. Default 10,000.
   */
  readonly answerMs?: number
  /**
   * The upper bound of the random delay before a retry, after a node's first failure. The bound doubles with each
   * further failure. Default 200.
   */
  readonly backoffMinMs?: number
  /** The maximum wait between retries, at which the doubling of `backoffMinMs` stops. Default 15,000. */
  readonly backoffMaxMs?: number
  /**
   * Replaces the global `fetch`, except for the stream of `createSharedClient`. In Safari 26.4 and later, the last
   * message of a burst can then be a second late. In a backend, one request may carry several calls, so if the function
   * adds a user's credentials, create a client for each user.
   */
  readonly fetch?: typeof globalThis.fetch
  /** Replaces the system clock. */
  readonly clock?: Clock
}

export const CLIENT_OPTION_NAMES = [
  'url',
  'token',
  'tokenFor',
  'as',
  'topics',
  'onGap',
  'compress',
  'streamPerSubscription',
  'credentials',
  'transport',
  'keepAliveMs',
  'answerMs',
  'backoffMinMs',
  'backoffMaxMs',
  'fetch',
  'clock',
] as const

/** The options of a client without schemas. */
export type SchemalessOptions = ClientOptions & {readonly topics?: undefined}
