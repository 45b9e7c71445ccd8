import type {RefusedError, ReplError} from '../../../src/index.js'
import {BLOCKED, FORBIDDEN_PATTERN, FORBIDDEN_TOPIC, FORBIDDEN_USER, inboxOf} from '../topics.js'
import type {Account} from '../world/account.js'
import {checkDeadline} from '../world/deadline.js'
import type {Page, Watcher} from './page.js'

/** A client asks for a token that hasn't expired for about 15 s, and at least for this long. */
const STALE_TOKEN_MS_MIN = 10_000

/** The life of a subscription of any kind. It checks invariant 3: when a subscription may end, and when it must. */
export abstract class Watch implements Watcher {
  readonly label: string
  readonly names: readonly string[]
  protected readonly page: Page
  protected readonly calledAt: number
  protected abstract readonly subscription: {unsubscribe(): void}
  /** How long the application itself has delayed the start. */
  protected ownDelayMs = 0
  readonly #tokensBeforeCall: number
  readonly #account: Account
  #isStarting = true

  constructor(page: Page, kind: string, names: readonly string[], detail = '') {
    const {account, budget, clock, settings, tokenRoute} = page.world
    this.label = page.recordCall(kind, `${names} ${detail}`)
    this.page = page
    this.calledAt = clock.date()
    this.names = names
    this.#tokensBeforeCall = tokenRoute.requests
    this.#account = account

    page.watchers.add(this)
    budget.allow(names.includes(BLOCKED) ? 'blocked call' : 'subscription')
    if (settings.streamPerSubscription) budget.streams = Math.max(budget.streams, page.watchers.size)
  }

  pending(): string | undefined {
    // An unreadable error never ends a subscription.
    if (this.names.includes(BLOCKED)) return this.page.world.hidesProxyErrors ? undefined : 'is not rejected'
    return this.#isForbidden ? 'is not rejected' : this.missing()
  }

  stop(): void {
    this.record('unsubscribe')
    this.page.world.budget.allow('subscription')
    this.#endWait('is given up')
    this.subscription.unsubscribe()
    this.page.release(this)
  }

  /** Describes what it has yet to receive, if anything. */
  protected abstract missing(): string | undefined

  protected record(event: string, detail = ''): void {
    this.page.world.journal.record(event, `${this.label} ${detail}`)
  }

  /** It has its first result. Checks invariant 10 for subscriptions. */
  protected markStarted(): void {
    const {accounts, journal} = this.page.world
    this.#endWait('starts')

    const previous = accounts.slice(0, accounts.indexOf(this.#account))
    if (previous.some(({user}) => this.names.includes(inboxOf(user)))) {
      journal.violate("10: a new subscription has the previous user's permissions", this.label)
    }
  }

  protected readonly onError = (error: ReplError): void => {
    const {world} = this.page
    this.record(`subscription fails (${error.code})`)
    world.subscriptionFailures.push(world.clock.date())
    this.#endWait('fails')
    this.page.release(this)
    if (error.code === 'forbidden') this.#checkRejection(error as RefusedError)
    else if (!this.#mayFail(error)) {
      world.journal.violate('5: a call fails without a reason', `${this.label} ${error.message}`)
    }
  }

  get #isForbidden(): boolean {
    return [FORBIDDEN_TOPIC, FORBIDDEN_PATTERN, FORBIDDEN_USER].some((name) => this.names.includes(name))
  }

  #endWait(outcome: string): void {
    if (this.#isStarting) checkDeadline(this.page.world, this.calledAt + this.ownDelayMs, `${this.label} ${outcome}`)
    this.#isStarting = false
  }

  #mayFail(error: ReplError): boolean {
    const {world} = this.page
    if (error.code === 'unauthenticated') return world.wasSignedOutSince(this.#account)
    if (error.code === 'invalid-token') {
      return world.clock.date() - (world.tokenRoute.firstStaleAt ?? Infinity) >= STALE_TOKEN_MS_MIN
    }
    return (this.names.includes(BLOCKED) && error.code === 'status-403') || this.page.mayDoubtAddress(error)
  }

  #checkRejection({problem}: RefusedError): void {
    const {broker, journal, settings, tokenRoute} = this.page.world
    // The 403 for a user's presence names nobody, and the client need not wait for a new token after such a 403.
    const culprit = `${problem['topic'] ?? problem['match'] ?? FORBIDDEN_USER}`
    if (!this.names.includes(culprit)) {
      return journal.violate('3: a subscription is rejected for a topic of another', `${this.label} ${culprit}`)
    }

    const acceptsAnyToken = settings.token === 'constant' || culprit === FORBIDDEN_USER
    const isCurrent = (tokenId: string): boolean => acceptsAnyToken || Number(tokenId) > this.#tokensBeforeCall
    const wasForbidden = (tokenId: string): boolean => !tokenRoute.permissionsByToken.get(tokenId)?.includes(culprit)
    if (!broker.rejections.some(({name, tokenId}) => name === culprit && isCurrent(tokenId) && wasForbidden(tokenId))) {
      journal.violate('3: a subscription is rejected on an outdated token', `${this.label} ${culprit}`)
    }
  }
}
