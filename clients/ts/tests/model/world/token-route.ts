import type {TokenRequest} from '../../../src/index.js'
import {encodeToken} from '../broker/token.js'
import {BLOCKED, FRIENDS, LOBBY, OPEN_PATTERN, OPEN_TOPICS, ROWS_TOPIC} from '../topics.js'
import type {World} from './world.js'

export type TokenFault = 'throws' | 'hangs' | 'returns an error page'

/** The application's route that issues tokens. A token's id is the number of its request. */
export class TokenRoute {
  /** The topics to which the user has access now. */
  readonly permissions = new Set([...OPEN_TOPICS, LOBBY, ROWS_TOPIC, BLOCKED])
  requests = 0
  /** The user's permissions when each token was signed. */
  readonly permissionsByToken = new Map<string, readonly string[]>()
  readonly #world: World
  #fault: {readonly kind: TokenFault; readonly until: number} | undefined

  constructor(world: World) {
    this.#world = world
  }

  get isFailing(): boolean {
    return this.#world.clock.now() < (this.#fault?.until ?? 0)
  }

  inject(kind: TokenFault, durationMs: number): void {
    this.#fault = {kind, until: this.#world.clock.now() + durationMs}
  }

  /** Without lists of topics, the token has all of the user's permissions. */
  async fetch(request: Partial<TokenRequest>): Promise<string> {
    const {budget, clock, journal, network, settings} = this.#world
    const id = ++this.requests
    journal.record(`token request (${request.reason})`, `t${id}`)
    budget.countTokenFetch()

    await clock.wait(network.delayMs())
    const token = this.sign(id, settings.tokenSeconds, request)
    const fault = this.isFailing ? this.#fault?.kind : undefined
    await clock.wait(network.delayMs())

    journal.record(`token route ${fault ?? 'answers'}`, `t${id}`)
    if (fault === 'throws') throw new TypeError('fetch failed')
    if (fault === 'hangs') return new Promise(() => {})
    return fault ? '<html>Bad Gateway</html>' : token
  }

  sign(id: number, seconds: number, {subscribe, publish}: Partial<TokenRequest> = {}): string {
    const exp = Math.floor(this.#world.clock.date() / 1_000) + seconds
    const permitted = (names = [...this.permissions]): string[] => names.filter((name) => this.permissions.has(name))
    // The client never asks for a pattern, so every token has it.
    const repl = {subscribe: [...permitted(subscribe), OPEN_PATTERN], publish: permitted(publish), presence: FRIENDS}
    this.permissionsByToken.set(`${id}`, permitted())
    return encodeToken({sub: 'ada', jti: `${id}`, exp, repl})
  }
}
