import type {RefusedError, ReplError} from '../../../src/index.js'
import {BLOCKED, FORBIDDEN_PATTERN, FORBIDDEN_TOPIC, FORBIDDEN_USER} from '../topics.js'
import type {Page, Watcher} from './page.js'

/** Without faults, a forbidden subscription fails within this time, plus some round trips. */
const REJECTION_MS_MAX = 10_000
const REJECTION_ROUND_TRIPS_MAX = 10

/** The life of a subscription of any kind. It checks invariant 3: when a subscription may end, and when it must. */
export abstract class Watch implements Watcher {
  readonly label: string
  readonly names: readonly string[]
  protected readonly page: Page
  protected readonly calledAt: number
  protected abstract readonly subscription: {unsubscribe(): void}
  readonly #tokensBeforeCall: number

  constructor(page: Page, kind: string, names: readonly string[], detail = '') {
    const {budget, clock, settings, tokenRoute} = page.world
    this.label = page.recordCall(kind, `${names} ${detail}`)
    this.page = page
    this.calledAt = clock.date()
    this.names = names
    this.#tokensBeforeCall = tokenRoute.requests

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
    this.subscription.unsubscribe()
    this.page.watchers.delete(this)
  }

  /** Describes what it has yet to receive, if anything. */
  protected abstract missing(): string | undefined

  protected record(event: string, detail = ''): void {
    this.page.world.journal.record(event, `${this.label} ${detail}`)
  }

  protected readonly onError = (error: ReplError): void => {
    this.record(`subscription fails (${error.code})`)
    this.page.watchers.delete(this)
    if (error.code === 'forbidden') return this.#checkRejection(error as RefusedError)

    const isBlocked = this.names.includes(BLOCKED) && error.code === 'status-403'
    if (!isBlocked && !this.page.mayDoubtAddress(error)) {
      this.page.world.journal.violate('5: a call fails without a reason', `${this.label} ${error.message}`)
    }
  }

  get #isForbidden(): boolean {
    return [FORBIDDEN_TOPIC, FORBIDDEN_PATTERN, FORBIDDEN_USER].some((name) => this.names.includes(name))
  }

  #checkRejection({problem}: RefusedError): void {
    const {broker, clock, isUnhindered, journal, roundTripMsMax, settings, tokenRoute} = this.page.world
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

    const dueAt = this.calledAt + REJECTION_MS_MAX + REJECTION_ROUND_TRIPS_MAX * roundTripMsMax
    if (this.#isForbidden && isUnhindered && clock.date() > dueAt) {
      journal.violate('3: a forbidden subscription fails late', this.label)
    }
  }
}
