import type {TokenRequest} from '../../../src/index.js'
import {encodeToken} from '../broker/token.js'
import {FRIENDS, OPEN_PATTERN} from '../topics.js'
import type {Account} from './account.js'
import type {World} from './world.js'

export type TokenFault = 'throws' | 'hangs' | 'returns an error page' | 'returns an expired token'

/** The application's route that issues tokens. A token's id is the number of its request. */
export class TokenRoute {
  requests = 0
  /** The user's permissions when each token was signed. */
  readonly permissionsByToken = new Map<string, readonly string[]>()
  /** When it first returned an expired token. */
  firstStaleAt: number | undefined
  readonly #world: World
  #fault: {readonly kind: TokenFault; readonly until: number} | undefined

  constructor(world: World) {
    this.#world = world
  }

  inject(kind: TokenFault, durationMs: number): void {
    this.#fault = {kind, until: this.#world.clock.now() + durationMs}
  }

  /** Without lists of topics, the token has all of the user's permissions. */
  async fetch(request: Partial<TokenRequest>): Promise<string> {
    const {account, budget, clock, journal, network, settings} = this.#world
    const id = ++this.requests
    journal.record(`token request (${request.reason})`, `t${id}`)
    budget.countTokenFetch()

    await clock.wait(network.delayMs())
    const fault = this.#fault && clock.now() < this.#fault.until ? this.#fault.kind : undefined
    const isStale = fault === 'returns an expired token'
    if (isStale) this.firstStaleAt ??= clock.date()
    const token = account.user && this.sign(account, id, isStale ? -60 : settings.tokenSeconds, request)
    await clock.wait(network.delayMs())

    journal.record(`token route ${fault ?? 'answers'}`, `t${id}`)
    if (fault === 'throws') throw new TypeError('fetch failed')
    if (fault === 'hangs') return new Promise(() => {})
    return fault === 'returns an error page' ? '<html>Bad Gateway</html>' : token
  }

  sign(
    {user, permissions}: Account,
    id: number,
    seconds: number,
    {subscribe, publish}: Partial<TokenRequest> = {},
  ): string {
    const exp = Math.floor(this.#world.clock.date() / 1_000) + seconds
    const permitted = (names = permissions): string[] => names.filter((name) => permissions.includes(name))
    // The client never asks for a pattern, so every token has it.
    const repl = {subscribe: [...permitted(subscribe), OPEN_PATTERN], publish: permitted(publish), presence: FRIENDS}
    this.permissionsByToken.set(`${id}`, permissions)
    return encodeToken({sub: user, jti: `${id}`, exp, repl})
  }
}
