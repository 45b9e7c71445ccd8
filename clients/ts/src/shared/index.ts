import {checkOptions} from '../basics/known-options.js'
import {assembleClient, createClient, type Client} from '../client/client.js'
import {createContext} from '../client/context.js'
import {CLIENT_OPTION_NAMES, type ClientOptions, type SchemalessOptions} from '../client/options.js'
import type {MapOf, Schemas, TopicMap} from '../protocol/topic-map.js'
import {connectToHub} from './link.js'
import {createHubTransport} from './remote.js'
import {VERSION} from './version.js'

/** Options for sharing between tabs. */
export interface SharedOptions {
  /**
   * Names the group of tabs that share a stream, such as `chat of ${userId}`. Tabs that authenticate with a session
   * cookie, or with a token that has no `sub` claim, share only if you set it: use a name that only this user has.
   * Without a name, tabs of one origin share a stream if they have the same `url` and user (the token's `sub`, or the
   * option `as`), or send no credentials. Tabs with different users or versions of this package never share a stream.
   */
  readonly name?: string
  /**
   * Creates the shared worker. Use this if your bundler doesn't find the worker automatically. Create the worker from a
   * module that imports `@repl-broker/client/shared/worker`. With `false`, no worker is used, and one of the tabs owns
   * the stream.
   */
  readonly worker?: false | ((name: string) => SharedWorker)
}

/**
 * Creates a client that shares its stream with the other tabs of the same origin. The stream runs in a shared worker
 * or, if no worker is available, in one tab that is chosen with the Web Locks API. Without Web Locks (outside of
 * browsers, in pages served neither over TLS nor from localhost, or where storage is blocked), each client opens its own
 * stream.
 */
export function createSharedClient<const SchemaMap extends Schemas>(
  options: ClientOptions & SharedOptions & {readonly topics: SchemaMap},
): Client<MapOf<SchemaMap>>
export function createSharedClient<Map extends TopicMap = TopicMap>(
  options: SchemalessOptions & SharedOptions,
): Client<Map>
export function createSharedClient(options: ClientOptions & SharedOptions): Client {
  checkOptions('createSharedClient', options, [...CLIENT_OPTION_NAMES, 'name', 'worker'])
  const {name, worker = newWorker, ...clientOptions} = options
  if (!globalThis.navigator?.locks) return createClient(clientOptions as SchemalessOptions)

  const {url, credentials, tokenFor} = options
  const group = name || `repl ${typeof url === 'function' ? '' : [url].flat().join(' ')}`
  const context = createContext(options)
  const hasWorker = worker && (worker !== newWorker || typeof SharedWorker === 'function')

  // The hub is the worker or tab that owns the shared stream. Each release and each user has their own.
  const transport = createHubTransport(options, context, (user, closed) => {
    // Tabs with `tokenFor` have a separate hub, since a tab with `token` couldn't fetch tokens for their topics.
    // So do tabs with `credentials`, since a hub has the setting of its first tab.
    const hubName = [VERSION, credentials, tokenFor && 'tokenFor', group, user].filter(Boolean).join(' ')
    const mayShare = user !== undefined || !!name
    connectToHub(transport, {name: mayShare ? hubName : undefined, worker: hasWorker ? worker : undefined, closed})
  })
  return assembleClient(options, context, transport)
}

function newWorker(name: string): SharedWorker {
  return new SharedWorker(new URL('./worker.js', import.meta.url), {type: 'module', name})
}
