import type {Gap, MessageStream, ReplError} from '../../../src/index.js'
import {parseCursor, type Entry} from '../broker/log.js'
import type {Random} from '../random.js'
import {RETENTION} from '../topics.js'
import {Ledger} from './ledger.js'
import type {Page} from './page.js'
import {Watch} from './watch.js'

type Start = 'now' | 'earliest' | {readonly after: string}

/** The node's default for `--presence-grace`. */
const PRESENCE_GRACE_MS = 10_000

/**
 * A worker that reads one topic with `for await`, saves its cursor, and doesn't handle gaps. It checks the invariants 11
 * and 12.
 */
export class Loop extends Watch {
  protected readonly subscription: MessageStream
  readonly #keepsNothing: boolean
  readonly #from: Start
  /** Whether it starts at the earliest message of a topic that has lost older ones. */
  readonly #startsTrimmed: boolean
  readonly #ledger: Ledger
  readonly #handled = new Set<Entry>()
  #isReady = false

  /** @param stallMs How long it hangs after its first message. */
  constructor(page: Page, topic: string, from: Start, random: Random, stallMs = 0) {
    super(page, 'loop', [topic], JSON.stringify(from))
    this.#keepsNothing = RETENTION[topic] === 0
    this.#from = from
    const {log} = page.world.broker
    this.#startsTrimmed = from === 'earliest' && log.retained([topic]).length < log.select([topic]).length
    this.#ledger = new Ledger(page.world, this.label, [topic], from)
    page.loopTopics.add(topic)
    if (from !== 'now') page.world.budget.allow('backoff')

    this.subscription = page.client.subscribe(topic, {from, onError: this.onError})
    this.subscription.ready.then(
      () => this.#onReady(),
      () => {},
    )
    this.#run(random, stallMs).catch((error: ReplError) => error.code === 'gap' && this.#onGapError(error.cause as Gap))
  }

  override stop(): void {
    super.stop()
    this.#saveCursor()
  }

  protected missing(): string | undefined {
    if (!this.#isReady) return 'is not ready'
    if (this.#ledger.isInOldEpoch && !this.#keepsNothing) return 'lacks the gap of the restore'
    this.#waiveExpectedLosses()
    const [owed] = this.#ledger.owed()
    return owed && `lacks message ${owed.position}`
  }

  async #run(random: Random, stallMs: number): Promise<void> {
    const workMs = random.pick([0, 30, 1_000])
    for await (const {id} of this.subscription) {
      this.record('loop gets', id)
      this.#ledger.recordCursor(id)
      if (this.#keepsNothing) this.#ledger.recordGap({reason: 'epoch', topics: [], requested: id, firstAvailable: id})
      this.#waiveExpectedLosses()
      this.#handled.add(this.#ledger.recordMessage(id))
      this.#saveCursor()
      if (stallMs > 0 && this.#handled.size === 1) await this.#stall(stallMs)
      await this.#work(workMs)
      this.#saveCursor()
      if (this.page.isClosed) break
    }
  }

  /** `ready` waits for a history that doesn't fit in the queue, and so for the loop. */
  async #work(ms: number): Promise<void> {
    this.ownDelayMs += ms
    await this.page.world.clock.wait(ms)
  }

  /** The other subscriptions check their own deadlines meanwhile. */
  async #stall(ms: number): Promise<void> {
    const {world, watchers} = this.page
    this.record(watchers.size > 1 ? 'loop stalls beside other subscriptions' : 'loop stalls')
    await this.#work(ms)

    if (!watchers.has(this) || !world.isUnhindered || world.accounts.length > 1) return
    const isPresent = this.names.every((topic) => world.broker.msWithoutStream(topic) < PRESENCE_GRACE_MS)
    if (!isPresent) world.journal.violate('12: the user of a stalled loop has left', this.label)
  }

  #onReady(): void {
    const {cursor} = this.subscription
    if (cursor) this.#ledger.recordCursor(cursor)
    // By then, the loop has got a message that arrived together with `ready`.
    this.page.world.clock.after(0, () => this.#saveCursor())
    this.#isReady = true
    this.markStarted()
  }

  /** Some messages may be lost without an error: those of a topic that keeps none, and those before the earliest. */
  #waiveExpectedLosses(): void {
    const isOpening = this.#from === 'earliest' && this.#handled.size === 0
    if (isOpening || this.#keepsNothing) this.#ledger.waive((entry, log) => log.losses.has(entry))
  }

  #saveCursor(): void {
    const {cursor} = this.subscription
    if (!cursor) return

    this.#waiveExpectedLosses()
    const {broker, journal} = this.page.world
    const {entries} = broker.logOf(cursor)
    const passed = entries.slice(0, parseCursor(cursor)?.position)
    const skipped = this.#ledger.owed().find((entry) => passed.includes(entry))
    if (skipped) journal.violate('11: a cursor is ahead of its loop', `${this.label} ${cursor}`)
  }

  #onGapError({requested}: Gap): void {
    const {broker, isUnhindered, journal} = this.page.world
    this.record('loop throws')
    this.page.world.budget.allow('subscription')
    this.page.release(this)
    this.#saveCursor()

    // The client must ask whether a topic keeps messages, which a fault or a change of user may prevent.
    const mayAsk = isUnhindered && this.page.world.accounts.length === 1 && this.page.blindRefreshes === 0
    const isExpected = this.#keepsNothing && mayAsk
    const hasLost = broker.log
      .select(this.names)
      .some((entry) => broker.log.losses.has(entry) && !this.#handled.has(entry))
    const isTrimmedStart = this.#startsTrimmed && parseCursor(requested)?.position === 0
    const hasReason = broker.logs.length > 1 || (hasLost && !isExpected && !isTrimmedStart)
    if (!hasReason) journal.violate('11: a loop throws without a reason', this.label)
  }
}
