import type {Gap, Message, StartPosition, Subscription} from '../../../src/index.js'
import type {Entry} from '../broker/log.js'
import {includes, isPattern, RETENTION} from '../topics.js'
import {checkDeadline} from '../world/deadline.js'
import {Deletions} from './deletions.js'
import {isHistory, Ledger} from './ledger.js'
import type {Page} from './page.js'
import {Watch} from './watch.js'

/** A stream that opens within this time counts as opening at the call: see docs/reference/protocol.md. */
const PROMPT_MS = 100

/** Subscribes to messages. `onMessage` is the application's handler. */
export function read(
  page: Page,
  names: readonly string[],
  from: StartPosition = 'now',
  onMessage = (): void => {},
): Watch {
  return new Reader(page, names, from, onMessage)
}

/** A subscription to messages. It checks invariant 2, which is about its start. */
class Reader extends Watch {
  protected readonly subscription: Subscription
  readonly #from: StartPosition
  readonly #ledger: Ledger
  readonly #deletions: Deletions
  readonly #deliveredBeforeCall: ReadonlySet<string>
  /** The messages of the current epoch. */
  #received: Entry[] = []
  #isReady = false
  /** After the gap of a restore, the broker replays all that it has. */
  #expectsReplay = false

  constructor(page: Page, names: readonly string[], from: StartPosition, onMessage: () => void) {
    super(page, `subscribe (${typeof from === 'string' ? from : Object.keys(from)})`, names, JSON.stringify(from))
    this.#from = from
    this.#ledger = new Ledger(page.world, this.label, names, from)
    this.#deletions = new Deletions(page.world, this.label, names)
    this.#deliveredBeforeCall = new Set(page.delivered)
    if (from !== 'now') page.world.budget.allow('backoff')

    const selection = {topics: names.filter((name) => !isPattern(name)), match: names.filter(isPattern)}
    const handler = (message: Message): void => {
      this.#onMessage(message)
      onMessage()
    }
    this.subscription = page.client.subscribe(selection, handler, {
      from,
      onGap: (gap) => this.#onGap(gap),
      onDeleted: (topic) => this.#deletions.recordReport(topic, this.#received),
      onError: this.onError,
    })
    this.subscription.ready.then(
      () => this.#onReady(),
      () => {},
    )
  }

  protected missing(): string | undefined {
    if (!this.#isReady) return 'is not ready'
    if (this.#ledger.isInOldEpoch) return 'lacks the gap of the restore'
    const [owed] = this.#ledger.owed()
    return owed ? `lacks message ${owed.position}` : this.#deletions.missing()
  }

  /** How many of each topic's last messages it has asked for, if it has. */
  get #tail(): number | undefined {
    return typeof this.#from === 'object' && 'last' in this.#from ? this.#from.last : undefined
  }

  #onMessage({id, topic}: Message): void {
    const {delivered, watchers, world} = this.page
    this.record('message', `${topic} ${id}`)
    this.#ledger.recordCursor(id)
    if (!this.#isReady) this.#waiveWhileOpening()

    const entry = this.#ledger.recordMessage(id)
    this.#received.push(entry)
    delivered.add(id)
    checkDeadline(world, Math.max(this.calledAt, entry.time), `${this.label} gets ${id}`)
    if (!watchers.has(this) || !includes(this.names, topic)) {
      world.journal.violate('1: a message was not asked for', `${this.label} ${id}`)
    }
    if (this.#from === 'now' && !this.#expectsReplay) this.#checkIsNew(id, entry)
  }

  #onGap(gap: Gap): void {
    this.record(`gap (${gap.reason})`, `${gap.topics}`)
    if (!this.#hasReason(gap)) this.page.world.journal.violate('1: a gap has no reason', this.label)
    this.#ledger.recordGap(gap)
    if (gap.reason === 'epoch') {
      this.#expectsReplay = true
      this.#received = []
    }
  }

  #onReady(): void {
    const {cursor} = this.subscription
    this.record('ready', cursor)
    if (cursor) this.#ledger.recordCursor(cursor)
    this.#waiveWhileOpening()
    this.#deletions.expectFromNow()
    this.#isReady = true
    this.markStarted()
    if (this.#tail) this.#checkTail(this.#tail)
  }

  /** Applies the exceptions for a subscription to the last or all retained messages, which docs/reference/protocol.md lists. */
  #waiveWhileOpening(): void {
    if (this.#tail || this.#from === 'earliest')
      this.#ledger.waive((entry, log) => log.losses.get(entry) === 'recreated')
    if (this.#tail) this.#ledger.waive(({topic, time}) => RETENTION[topic] === 0 || time <= this.calledAt + PROMPT_MS)
  }

  /** Each topic of a gap must have lost a message from after the subscription's start, which it hasn't received. */
  #hasReason({reason, topics, firstAvailable}: Gap): boolean {
    const {broker} = this.page.world
    const log = broker.logOf(firstAvailable)
    if (reason === 'epoch') return log !== broker.logs[0]

    const isWanted = (entry: Entry): boolean =>
      !this.#received.includes(entry) && (this.#expectsReplay || this.#mayBeAfterStart(entry))

    const lost = log.select(this.names).filter((entry) => log.losses.has(entry) && isWanted(entry))
    return topics.length > 0 && topics.every((topic) => lost.some((entry) => entry.topic === topic))
  }

  #mayBeAfterStart(entry: Entry): boolean {
    const {journal, roundTripMsMax, settings} = this.page.world
    if (this.#from !== 'now' && !this.#tail) return isHistory(entry, this.#from)

    // Messages that are in transit count as new. That may take long with polls, or on a silent connection.
    const isTransitBounded = settings.transport === 'stream' && !journal.events.has('silence')
    return !isTransitBounded || this.calledAt - entry.time <= roundTripMsMax + PROMPT_MS
  }

  #checkIsNew(id: string, entry: Entry): void {
    const {journal} = this.page.world
    if (this.#deliveredBeforeCall.has(id)) {
      journal.violate('2: a new subscription repeats an earlier delivery', this.label)
    }
    if (!this.#mayBeAfterStart(entry)) {
      journal.violate('1: a message was not asked for', `${this.label} began ${this.calledAt - entry.time} ms after it`)
    }
  }

  #checkTail(count: number): void {
    const {broker, journal} = this.page.world
    if (broker.logs.length > 1) return

    const history = broker.log.retained(this.names).filter(({time}) => time < this.calledAt)
    for (const topic of new Set(history.map(({topic}) => topic))) {
      const countIn = (entries: readonly Entry[]): number => entries.filter((entry) => entry.topic === topic).length
      if (countIn(this.#received) < Math.min(count, countIn(history))) {
        journal.violate('2: history is missing', `${this.label} ${topic}`)
      }
    }
  }
}
