import type {Acknowledgement, ReplError} from '../../../src/index.js'
import {BLOCKED, ROOMS} from '../topics.js'
import type {Account} from '../world/account.js'
import {RENEWAL_WINDOW_MS} from '../world/deadline.js'
import type {Page} from './page.js'

/** The default retry timeout of a `latest` value. */
const LATEST_TIMEOUT_MS = 2_000

/** After this many useless tokens, a rejected publish gets no new one for some time: see tests/retries/README.md. */
const USELESS_TOKENS_MAX = 2

interface Options {
  readonly text?: string
  readonly latest?: boolean
}

interface Value extends Required<Options> {
  /** Increases in the order of the calls. */
  readonly call: number
  readonly tab: number
  readonly author: string
}

/** Publishes a message from the page, and checks the result. */
export function publish(page: Page, topic: string, options: Options = {}): void {
  new Publish(page, topic, options).send()
}

class Publish {
  readonly #page: Page
  readonly #topic: string
  readonly #label: string
  readonly #value: Value
  readonly #calledAt: number
  readonly #account: Account
  readonly #blindRefreshes: number

  constructor(page: Page, topic: string, {text = 'text', latest = false}: Options) {
    const {account, clock, journal} = page.world
    this.#page = page
    this.#topic = topic
    this.#label = page.recordCall(latest ? 'publish (latest)' : 'publish', `${topic} ${text}`)
    this.#value = {call: journal.calls, tab: page.number, author: account.user, text, latest}
    this.#calledAt = clock.date()
    this.#account = account
    this.#blindRefreshes = page.blindRefreshes
  }

  send(): void {
    const {client, isIdle, publishedTopics, world} = this.#page
    if (!publishedTopics.has(this.#topic)) world.budget.allow('backoff')
    publishedTopics.add(this.#topic)
    world.budget.allow(isIdle ? 'publish of an idle client' : 'publish')
    if (this.#value.text === BLOCKED) world.budget.allow('blocked call')

    const result = client.publish(this.#topic, this.#value, {latest: this.#value.latest}).then(
      (acknowledgement) => this.#onAcknowledged(acknowledgement),
      (error: ReplError) => this.#onFailed(error),
    )
    this.#page.track(this.#label, result)
  }

  #onAcknowledged({id, repeated}: Acknowledgement): void {
    const {broker, journal} = this.#page.world
    const {call, latest, tab} = this.#value
    journal.record(repeated ? 'acknowledged again' : 'acknowledged', `${this.#label} ${id}`)
    this.#page.hasMetBroker = true

    const log = broker.logOf(id)
    const entry = log.entryAt(id)
    const stored = entry.value as Value
    const isReplaced = latest && stored.latest && stored.call > call
    if (isReplaced) return journal.record('replaced', this.#label)

    // A deletion takes the topic's idempotency keys with it, and a `latest` value has none, so a retry may store it again.
    const deletions = log.deletions.filter(({topic, position}) => topic === this.#topic && position < entry.position)
    const values = log
      .select([this.#topic])
      .filter(({position}) => position > (deletions.at(-1)?.position ?? 0))
      .map(({value}) => value as Value)
    const [first, ...later] = values.filter((value) => value.tab === tab && value.call >= call)
    const mayRepeat = latest && !this.#page.world.isUnhindered
    const isOnce = mayRepeat || later.every((value) => value.call > call)
    if (stored.call !== call || first?.call !== call || !isOnce) {
      journal.violate('1: a publish is not stored once and in order', this.#label)
    }
  }

  #onFailed(error: ReplError): void {
    const {clock, journal} = this.#page.world
    journal.record(`publish fails (${error.code})`, this.#label)
    if (!this.#mayFail(error)) journal.violate('5: a call fails without a reason', `${this.#label} ${error.message}`)
    if (isForbidden(error)) this.#page.publishRejections.push(clock.date())
  }

  #mayFail(error: ReplError): boolean {
    const page = this.#page
    const {account, clock, hidesProxyErrors, isUnhindered, tokenRoute} = page.world
    if (page.mayDoubtAddress(error)) return true
    if (isForbidden(error)) return this.#mayBeForbidden()
    if (error.code === 'user-changed') return account !== this.#account || page.blindRefreshes > this.#blindRefreshes
    if (error.code === 'unauthenticated') return page.world.wasSignedOutSince(this.#account)
    if (error.code === 'closed') return this.#mayHaveOnlyCookies()
    if (error.code === 'invalid-token') return tokenRoute.firstStaleAt !== undefined
    if (this.#value.text === BLOCKED) return error.code === (hidesProxyErrors ? 'unreachable' : 'status-403')

    const mayBeStale = !isUnhindered || clock.date() - this.#calledAt >= LATEST_TIMEOUT_MS
    return this.#value.latest && mayBeStale && error instanceof page.library.UnavailableError
  }

  /** While nobody is signed in, the token is empty. */
  #mayHaveOnlyCookies(): boolean {
    const {isClosed, world} = this.#page
    return isClosed && world.settings.runtime === 'same-origin page' && world.wasSignedOutSince(this.#account)
  }

  /** The user must have lacked the permission, unless the client could not fetch a token that has it. */
  #mayBeForbidden(): boolean {
    const {publishRejections, world} = this.#page
    const recent = publishRejections.filter((date) => date > this.#calledAt - RENEWAL_WINDOW_MS)
    const canRenew = world.settings.token !== 'constant' && recent.length < USELESS_TOKENS_MAX
    if (!canRenew && ROOMS.includes(this.#topic)) return true
    return !this.#account.hasHadAccessSince(this.#topic, this.#calledAt)
  }
}

function isForbidden({code}: ReplError): boolean {
  return code === 'forbidden' || code === 'topic-not-found'
}
