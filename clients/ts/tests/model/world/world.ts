import {Broker} from '../broker/broker.js'
import {Journal} from '../journal.js'
import type {Random} from '../random.js'
import type {Settings} from '../settings.js'
import {Account} from './account.js'
import {Browser} from './browser.js'
import {Budget} from './budget.js'
import {DeviceClock, VirtualClock} from './clock.js'
import {Database} from './database.js'
import {Network} from './network.js'
import {Proxy} from './proxy.js'
import {TokenRoute} from './token-route.js'

/** Everything around the page. A request goes through the network and the proxy to the broker. */
export class World {
  readonly settings: Settings
  readonly clock: VirtualClock
  readonly deviceClock: DeviceClock
  readonly journal: Journal
  readonly broker: Broker
  readonly browser = new Browser(this)
  readonly network = new Network(this)
  readonly proxy = new Proxy(this)
  readonly tokenRoute = new TokenRoute(this)
  readonly database = new Database(this)
  readonly budget = new Budget(this)
  /** The accounts in the order of their use. */
  readonly accounts: Account[]
  /** When subscriptions have ended with an error. */
  readonly subscriptionFailures: number[] = []
  /** When the last fault ends. It is unset as long as there was none. */
  faultsEndAt: number | undefined

  constructor(settings: Settings, random: Random) {
    this.settings = settings
    this.clock = new VirtualClock(random)
    this.deviceClock = new DeviceClock(this.clock, settings.skewMs)
    this.accounts = [new Account(this.clock, 'ada')]
    this.journal = new Journal(this.clock)
    this.broker = new Broker(this.clock)
  }

  get account(): Account {
    return this.accounts.at(-1) as Account
  }

  get roundTripMsMax(): number {
    return 4 * this.settings.latencyMs
  }

  /** Whether the browser hides the proxy's error pages from the client. */
  get hidesProxyErrors(): boolean {
    return this.settings.runtime === 'cross-origin page' && !this.settings.hasCorsOnErrors
  }

  /** Whether nothing but latency has delayed the client so far. */
  get isUnhindered(): boolean {
    const {journal, settings} = this
    return (
      this.faultsEndAt === undefined && settings.transport !== 'buffered' && !journal.events.has('no free connection')
    )
  }

  /** Changes the session cookie. An empty name signs out. */
  setUser(user: string): void {
    this.journal.record(user ? 'sign in' : 'sign out', user)
    this.accounts.push(new Account(this.clock, user))
  }

  wasSignedOutSince(account: Account): boolean {
    return this.accounts.slice(this.accounts.indexOf(account)).some(({user}) => !user)
  }

  /** Publishes a message as the application's backend. */
  publish(topic: string): void {
    const {id} = this.broker.publish(topic, {value: 'x'.repeat(this.settings.messageChars)})
    this.journal.record('backend publishes', `${topic} ${id}`)
  }

  recordFault(name: string, durationMs = 0, detail = ''): void {
    this.journal.record(name, `for ${durationMs} ms ${detail}`)
    this.budget.allow('backoff')
    this.faultsEndAt = Math.max(this.faultsEndAt ?? 0, this.clock.now() + durationMs)
  }
}
