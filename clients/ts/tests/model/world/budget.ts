import type {HttpRequest} from '../broker/http.js'
import type {World} from './world.js'

/** What each cause adds to the budget. */
const ALLOWANCES = {
  /** For each client. */
  start: {requests: 10, tokens: 4},
  second: {requests: 0.5, tokens: 1},
  /** Its own stream, a new token after a rejection, and a merged stream. Also for an unsubscribe or a refresh. */
  subscription: {requests: 4, tokens: 1},
  /** It adds no token fetch, so a page whose publishes are all rejected can't flood the token route. */
  publish: {requests: 3, tokens: 0},
  /** An idle client keeps no token. */
  'publish of an idle client': {requests: 3, tokens: 1},
  /**
   * The quick attempts at the start of a backoff, each with a probe. There is one for each fault, and for what retries
   * by itself: a topic's publishes, and a subscription with history.
   */
  backoff: {requests: 16, tokens: 6},
  /** Several streams and topics may each begin a backoff. It doesn't grow with the number of publishes. */
  'failing token route': {requests: 0, tokens: 12},
  /** A rate limit that happens to admit the probes looks like a firewall, so the client may split a stream. */
  'admitted request': {requests: 2, tokens: 0},
  /** A firewall doesn't say what it rejects, so the client has to bisect. */
  'blocked call': {requests: 80, tokens: 6},
}

/** Checks invariant 4: at any time, the client has sent no more than the causes so far allow. */
export class Budget {
  readonly #world: World
  readonly #allowed = {requests: 0, tokens: 0}
  readonly #spent = {requests: 0, tokens: 0}
  /** With `streamPerSubscription`, each subscription retries by itself, and so multiplies the budget for requests. */
  streams = 1

  constructor(world: World) {
    this.#world = world
  }

  allow(cause: keyof typeof ALLOWANCES): void {
    this.#allowed.requests += ALLOWANCES[cause].requests
    this.#allowed.tokens += ALLOWANCES[cause].tokens
  }

  /** Cancels the token fetches that the client has saved so far, which would hide a flood of some seconds. */
  forfeitTokens(): void {
    this.#allowed.tokens -= (this.#limit('tokens') - this.#spent.tokens) / this.streams
    this.allow('failing token route')
  }

  countRequest(request: HttpRequest): void {
    // The broker paces the polls that continue a complete one.
    if (continuesPoll(request)) return
    // A loop asks about each gap, which a topic that keeps no messages may have with every poll.
    if (request.method === 'GET' && request.url.pathname.startsWith('/topics/')) return
    if (++this.#spent.requests > this.#limit('requests')) {
      this.#world.journal.violate('4: too many requests', `${this.#spent.requests}`)
    }
  }

  /** Each success resets the backoff. So a poll that fails after a successful one is like a stream that is cut. */
  countRejection(request: HttpRequest): void {
    if (continuesPoll(request)) this.allow('backoff')
  }

  countTokenFetch(): void {
    if (++this.#spent.tokens > this.#limit('tokens')) {
      this.#world.journal.violate('4: too many token fetches', `${this.#spent.tokens}`)
    }
  }

  #limit(kind: 'requests' | 'tokens'): number {
    const seconds = this.#world.clock.now() / 1_000
    return (this.#allowed[kind] + ALLOWANCES.second[kind] * seconds) * this.streams
  }
}

function continuesPoll({url}: HttpRequest): boolean {
  return !!url.searchParams.get('poll')
}
