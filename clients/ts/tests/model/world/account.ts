import type {Clock} from '../../../src/index.js'
import {BLOCKED, inboxOf, LOBBY, OPEN_TOPICS, ROWS_TOPIC} from '../topics.js'

/** One user's time on the device, as the application's backend sees it. */
export class Account {
  /** It is empty while nobody is signed in. */
  readonly user: string
  readonly #clock: Clock
  /** The topics to which the user has access, and since when. */
  readonly #grantedAt = new Map<string, number>()

  constructor(clock: Clock, user: string) {
    this.user = user
    this.#clock = clock
    if (user) for (const topic of [...OPEN_TOPICS, LOBBY, ROWS_TOPIC, BLOCKED, inboxOf(user)]) this.grant(topic)
  }

  get permissions(): string[] {
    return [...this.#grantedAt.keys()]
  }

  grant(topic: string): void {
    if (!this.#grantedAt.has(topic)) this.#grantedAt.set(topic, this.#clock.date())
  }

  revoke(topic: string): void {
    this.#grantedAt.delete(topic)
  }

  hasHadAccessSince(topic: string, date: number): boolean {
    return (this.#grantedAt.get(topic) ?? Infinity) <= date
  }
}
