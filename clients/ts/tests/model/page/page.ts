import type * as library from '../../../src/index.js'
import {DeviceClock} from '../world/clock.js'
import type {World} from '../world/world.js'

export const BROKER_URL = 'https://broker.invalid'

/** A build of the client. */
export type Library = typeof library

/** A subscription of any kind: to messages, to presence, or to a list. */
export interface Watcher {
  readonly label: string
  /** Its topics, patterns or users. */
  readonly names: readonly string[]
  /** Describes what it still waits for, if anything. */
  pending(): string | undefined
  stop(): void
}

/** The application under test: one client, and its calls. It uses only the client's public interface. */
export class Page {
  readonly world: World
  readonly library: Library
  readonly clock: DeviceClock
  readonly client: library.Client
  readonly watchers = new Set<Watcher>()
  /** The labels of the calls whose promise has not settled. */
  readonly unsettled = new Set<string>()
  /** The ids of the messages that any subscription has received. A restored cluster counts as another one. */
  readonly delivered = new Set<string>()
  /** Whether the application has seen that the client reaches the broker. */
  hasMetBroker = false
  /** How often `refreshToken` was called before the client knew its user, and so could not rule out another. */
  blindRefreshes = 0
  /** The topics that the page has tried to publish to. */
  readonly publishedTopics = new Set<string>()
  #calls = 0

  constructor(world: World, build: Library) {
    const {journal, network, settings, tokenRoute} = world
    this.world = world
    this.library = build
    this.clock = new DeviceClock(world.clock, settings.skewMs)
    this.client = build.createClient({
      url: BROKER_URL,
      clock: this.clock,
      fetch: network.fetch,
      token: settings.token === 'constant' ? tokenRoute.sign(0, 3_600) : (reason) => tokenRoute.fetch({reason}),
      // It takes precedence over `token`, to which clients before 0.6.0 fall back.
      ...(settings.token === 'tokenFor' && {tokenFor: (request) => this.#fetchTokenFor(request)}),
      transport: settings.transport === 'polling' ? 'polling' : undefined,
      streamPerSubscription: settings.streamPerSubscription,
    })

    this.client.onState((state) => {
      if ('url' in state) this.hasMetBroker = true
      if (state.kind === 'live') journal.record(`live (${settings.transport})`)
    })
  }

  get isClosed(): boolean {
    return this.client.state.kind === 'closed'
  }

  /** Records a call of the client, and returns its label for the trace. */
  recordCall(kind: string, detail = ''): string {
    const label = `#${++this.#calls}`
    this.world.journal.record(kind, `${label} ${detail}`)
    return label
  }

  refreshToken(): void {
    const label = this.recordCall('refreshToken')
    const settle = (): boolean => this.unsettled.delete(label)
    this.world.budget.allow('subscription')
    this.unsettled.add(label)
    if (this.world.network.requests === 0) this.blindRefreshes++
    this.library.refreshToken(this.client).then(settle, settle)
  }

  close(): void {
    this.recordCall('close')
    this.client.close()
    this.watchers.clear()
  }

  /** Until a client has met the broker, the retry policy takes a proxy's 4xx to mean that the address is wrong. */
  mayDoubtAddress({code}: library.ReplError): boolean {
    return !this.hasMetBroker && this.world.faultsEndAt !== undefined && /^status-40[134]$/.test(code)
  }

  /** Describes what the application still waits for, if anything. */
  pending(): string | undefined {
    for (const watcher of this.watchers) {
      const pending = watcher.pending()
      if (pending) return `${watcher.label} ${pending}`
    }
    const [call] = this.unsettled
    return call && `${call} has no result`
  }

  /** Checks invariant 8. A topic that the request lacks shows up later, as a wrong rejection. */
  #fetchTokenFor(request: library.TokenRequest): Promise<string> {
    const {journal, tokenRoute} = this.world
    const {subscribe, publish} = request
    journal.record('tokenFor', `subscribe [${subscribe}], publish [${publish}]`)

    const inUse = [...this.watchers].flatMap(({names}) => names)
    const unused =
      subscribe.find((name) => !inUse.includes(name)) ?? publish.find((topic) => !this.publishedTopics.has(topic))
    if (unused) journal.violate('8: a token is requested for an unused topic', unused)
    return tokenRoute.fetch(request)
  }
}
