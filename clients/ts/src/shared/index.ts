import {assembleClient, createClient, type Client} from '../client.js'
import {createContext} from '../context.js'
import type {ClientOptions, SchemalessOptions} from '../options.js'
import type {MapOf, Schemas, TopicMap} from '../topic-map.js'
import {connectToHub} from './link.js'
import {createHubTransport} from './remote.js'
import {VERSION} from './version.js'

/** Options for sharing between tabs. */
export interface SharedOptions {
  /**
   * Tabs of one origin with the same name and user share one stream, which uses the token of one of those tabs. The
   * user is identified by the token's `sub` claim, or by the client option `as`. If users authenticate with a session
   * cookie, include the user's id in `name`. Tabs with different versions of this package never share a stream.
   * Default: derived from the broker's address.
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
  if (!globalThis.navigator?.locks) return createClient(options as SchemalessOptions)

  const {url, name = `repl ${typeof url === 'function' ? '' : [url].flat().join(' ')}`, worker = newWorker} = options
  const context = createContext(options)
  const hasWorker = worker && (worker !== newWorker || typeof SharedWorker === 'function')

  // The hub is the worker or tab that owns the shared stream. Each release and each user has their own.
  const transport = createHubTransport(options, context, (user, closed) => {
    // Tabs with `tokenFor` have a separate hub, since a tab with `token` couldn't fetch tokens for their topics.
    // So do tabs with `credentials`, since a hub has the setting of its first tab.
    const hubName = [VERSION, options.credentials, options.tokenFor && 'tokenFor', name, user].filter(Boolean).join(' ')
    connectToHub(transport, {name: hubName, worker: hasWorker ? () => worker(hubName) : undefined, closed})
  })
  return assembleClient(options, context, transport)
}

function newWorker(name: string): SharedWorker {
  return new SharedWorker(new URL('./worker.js', import.meta.url), {type: 'module', name})
}
