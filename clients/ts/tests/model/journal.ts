import type {Clock} from '../../src/index.js'

/** The ways in which a client can violate the invariants, numbered as in docs/guarantees.md and tests/README.md. */
export type Violation =
  | '1: a message is lost without a gap'
  | '1: a message is repeated or out of order'
  | '1: a message was not asked for'
  | '1: a gap has no reason'
  | '1: a deletion is reported after a newer message'
  | '1: presence is wrong or repeated'
  | '1: a publish is not stored once and in order'
  | '2: a new subscription repeats an earlier delivery'
  | '2: history is missing'
  | '3: a subscription is rejected for a topic of another'
  | '3: a subscription is rejected on an outdated token'
  | '4: too many requests'
  | '4: too many token fetches'
  | '5: a call fails without a reason'
  | '5: something never completes'
  | '6: a timer or a connection remains'
  | '7: a list shows outdated rows'
  | '7: a list loads without a reason'
  | '8: a token is requested for an unused topic'
  | '9: something is late without a fault'
  | '10: a publish is sent as another user'
  | "10: a new subscription has the previous user's permissions"
  | "10: a tab gets the previous user's message"
  | '11: a cursor is ahead of its loop'
  | '11: a loop throws without a reason'
  | '12: the user of a stalled loop has left'
  | 'the client reports an uncaught error'

/** What has happened in one run. */
export class Journal {
  readonly lines: string[] = []
  /** The kinds of events that have occurred. */
  readonly events = new Set<string>()
  /** For each violation, the number of lines up to its first occurrence. */
  readonly violations = new Map<Violation, number>()
  /** How many calls the application has made, in all tabs. */
  calls = 0
  readonly #clock: Clock

  constructor(clock: Clock) {
    this.#clock = clock
  }

  record(event: string, detail = ''): void {
    this.events.add(event)
    this.lines.push(`${this.#clock.now()} ms  ${event} ${detail}`)
  }

  violate(violation: Violation, detail: string): void {
    if (this.violations.has(violation)) return
    this.record('VIOLATION', `${violation}: ${detail}`)
    this.violations.set(violation, this.lines.length)
  }
}
