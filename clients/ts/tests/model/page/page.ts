import type * as library from '../../../src/index.js'
import {decodeToken} from '../broker/token.js'
import type {Library} from '../library.js'
import {MESSAGE_MS_MAX} from '../world/browser.js'
import {checkDeadline} from '../world/deadline.js'
import {BROKER_URL} from '../world/network.js'
import type {World} from '../world/world.js'

/** The client's default for `answerMs`. */
const REQUEST_TIMEOUT_MS = 10_000

/** A tab keeps asking for the hub's topics until it has a token, and each of its own calls may restart that fetch. */
const HUB_LAG_ROUND_TRIPS_MAX = 10

/** A subscription of any kind: to messages, to presence, or to a list. */
export interface Watcher {
  readonly label: string
  /** Its topics, patterns or users. */
  readonly names: readonly string[]
  /** Describes what it still waits for, if anything. */
  pending(): string | undefined
  stop(): void
}

/** One tab of the application under test: a client, and its calls. It uses only the client's public interface. */
export class Page {
  readonly world: World
  readonly library: Library
  /** All tabs of the application, including this one and those that are closed. */
  readonly tabs: Page[]
  readonly number: number
  readonly client: library.Client
  readonly watchers = new Set<Watcher>()
  /** The ids of the messages that any subscription has received. A restored cluster counts as another one. */
  readonly delivered = new Set<string>()
  /** Whether the application has seen that the client reaches the broker. */
  hasMetBroker = false
  /** How often `refreshToken` was called before the client knew its user, and so could not rule out another. */
  blindRefreshes = 0
  /** The topics that the page has tried to publish to. */
  readonly publishedTopics = new Set<string>()
  /** The topics that loops have read. The client may ask for their retention, even as a loop ends. */
  readonly loopTopics = new Set<string>()
  /** When publishes have failed for lack of a permission. */
  readonly publishRejections: number[] = []
  /** Called when this tab begins to fetch a token because another was rejected. */
  onRenewal: (() => void) | undefined
  /** The labels of the calls whose promise has not settled. */
  readonly #unsettled = new Set<string>()
  /** When the last subscription to each topic ended. */
  readonly #releasedAt = new Map<string, number>()
  /** The user in whose name the client has sent its last request. */
  #knownUser: string | undefined

  constructor(world: World, build: Library, tabs: Page[] = []) {
    const {account, browser, budget, deviceClock, journal, settings, tokenRoute} = world
    this.world = world
    this.library = build
    this.tabs = tabs
    this.number = tabs.push(this)
    budget.allow('start')

    const options: library.SchemalessOptions = {
      url: BROKER_URL,
      clock: deviceClock,
      fetch: (url, init) => this.#fetch(url, init),
      token:
        settings.token === 'constant'
          ? tokenRoute.sign(account, -this.number, 3_600)
          : (reason) => this.#fetchToken({reason}),
      // It takes precedence over `token`.
      ...(settings.token === 'tokenFor' && {tokenFor: (request) => this.#fetchTokenFor(request)}),
      transport: settings.transport === 'polling' ? 'polling' : undefined,
      streamPerSubscription: settings.streamPerSubscription,
    }
    const worker = settings.hub === 'worker' && ((name: string) => browser.connectToWorker(build, name))
    this.client = settings.hub === 'none' ? build.createClient(options) : build.createSharedClient({...options, worker})

    this.client.onState((state) => {
      if ('url' in state) this.hasMetBroker = true
      if (state.kind === 'live') journal.record(`live (${settings.transport})`)
    })
  }

  get isClosed(): boolean {
    return this.client.state.kind === 'closed'
  }

  get isIdle(): boolean {
    return this.watchers.size === 0 && this.#unsettled.size === 0
  }

  get openTabs(): Page[] {
    return this.tabs.filter(({isClosed}) => !isClosed)
  }

  /** Records a call of the client, and returns its label for the trace. */
  recordCall(kind: string, detail = ''): string {
    const {journal, settings} = this.world
    const label = `${settings.hub === 'none' ? '' : `tab${this.number}`}#${++journal.calls}`
    journal.record(kind, `${label} ${detail}`)
    return label
  }

  /** Expects a call to have its result in time. */
  track(label: string, result: Promise<void>): void {
    const calledAt = this.world.clock.date()
    this.#unsettled.add(label)
    void result.then(() => {
      this.#unsettled.delete(label)
      checkDeadline(this.world, calledAt, `${label} has its result`)
    })
  }

  /** Forgets a subscription that has ended. */
  release(watcher: Watcher): void {
    this.watchers.delete(watcher)
    for (const name of watcher.names) this.#releasedAt.set(name, this.world.clock.now())
  }

  unsubscribeAll(): void {
    for (const watcher of this.watchers) watcher.stop()
  }

  refreshToken(): void {
    const {account, budget, clock, journal} = this.world
    const label = this.recordCall('refreshToken')
    const calledAt = clock.now()
    budget.allow('subscription')
    if (this.#knownUser !== account.user) this.blindRefreshes++

    const onFailed = (error: Error): void => {
      journal.record('refreshToken fails', label)
      // On a slow link, its timeout is only a few round trips. On a fast one, the deadline is shorter.
      const mayFail = !this.world.isUnhindered || clock.now() - calledAt >= REQUEST_TIMEOUT_MS
      if (!mayFail) journal.violate('5: a call fails without a reason', `${label} ${error.message}`)
    }
    this.track(label, this.library.refreshToken(this.client).catch(onFailed))
  }

  close(): void {
    this.recordCall('close')
    this.client.close()
    for (const watcher of this.watchers) this.release(watcher)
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
    const [call] = this.#unsettled
    return call && `${call} has no result`
  }

  /** Checks invariant 10 for publishes: each message names its author. */
  #fetch(url: RequestInfo | URL, init: RequestInit = {}): Promise<Response> {
    const {journal, network} = this.world
    const user = decodeToken((init.headers as Record<string, string>)['Authorization'] ?? '')?.sub
    this.#knownUser = user

    for (const [, author] of `${init.body}`.matchAll(/"author":"(\w*)"/g)) {
      if (author !== (user ?? '')) journal.violate('10: a publish is sent as another user', `${author} as ${user}`)
    }
    return network.fetch(url, init)
  }

  #isReading(topic: string): boolean {
    const {clock, isUnhindered, roundTripMsMax, settings} = this.world
    if (this.loopTopics.has(topic) || [...this.watchers].some(({names}) => names.includes(topic))) return true

    const releasedAt = this.#releasedAt.get(topic)
    if (settings.hub === 'none' || releasedAt === undefined) return false
    return !isUnhindered || clock.now() - releasedAt <= HUB_LAG_ROUND_TRIPS_MAX * (roundTripMsMax + MESSAGE_MS_MAX)
  }

  /** Checks invariant 8. A topic that the request lacks shows up later, as a wrong rejection. */
  #fetchTokenFor(request: library.TokenRequest): Promise<string> {
    const {journal} = this.world
    const {subscribe, publish} = request
    journal.record('tokenFor', `subscribe [${subscribe}], publish [${publish}]`)

    const unused =
      subscribe.find((name) => !this.tabs.some((tab) => tab.#isReading(name))) ??
      publish.find((topic) => !this.publishedTopics.has(topic))
    if (unused) journal.violate('8: a token is requested for an unused topic', unused)
    return this.#fetchToken(request)
  }

  #fetchToken(request: Partial<library.TokenRequest>): Promise<string> {
    if (request.reason === 'refused') this.onRenewal?.()
    return this.world.tokenRoute.fetch(request)
  }
}
