import type {Gap, StartPosition} from '../../../src/index.js'
import {parseCursor, type Entry, type Log} from '../broker/log.js'
import type {World} from '../world/world.js'

/** Checks invariant 1 for one subscription: it gets every message after its start, once and in order, or a gap. */
export class Ledger {
  readonly #world: World
  readonly #label: string
  readonly #names: readonly string[]
  /** The messages that are not owed: they are older than the start, were delivered, or a gap has covered them. */
  readonly #settled: Set<Entry>
  /** The log of the epoch that the subscription reads. It is unknown until the subscription has a cursor. */
  #log: Log | undefined
  #position = 0

  constructor(world: World, label: string, names: readonly string[], from: StartPosition) {
    const {log, logs} = world.broker
    this.#world = world
    this.#label = label
    this.#names = names

    if (typeof from === 'object' && 'after' in from) {
      this.#log = log
      this.#position = parseCursor(from.after)?.position ?? 0
    }
    const isOwed = (entry: Entry): boolean => (from === 'earliest' ? !log.losses.has(entry) : isHistory(entry, from))
    this.#settled = new Set(logs.flatMap((log) => log.select(names)).filter((entry) => !isOwed(entry)))
  }

  /** The messages that the subscription has yet to get. */
  owed(): Entry[] {
    return (this.#log ?? this.#world.broker.log).select(this.#names).filter((entry) => !this.#settled.has(entry))
  }

  /** Whether the subscription has yet to learn of a restore. */
  get isInOldEpoch(): boolean {
    return this.#log !== undefined && this.#log !== this.#world.broker.log
  }

  /** Gives up the messages that a documented exception covers. */
  waive(isExempt: (entry: Entry, log: Log) => boolean): void {
    for (const entry of this.owed()) {
      if (isExempt(entry, this.#log ?? this.#world.broker.log)) this.#settled.add(entry)
    }
  }

  recordCursor(cursor: string): void {
    this.#log ??= this.#world.broker.logOf(cursor)
  }

  recordMessage(id: string): Entry {
    const {journal} = this.#world
    const log = this.#world.broker.logOf(id)
    const entry = log.entryAt(id)
    if (log !== this.#log) {
      journal.violate('1: a message is lost without a gap', `${this.#label} has changed its epoch`)
    } else if (entry.position <= this.#position) {
      journal.violate('1: a message is repeated or out of order', `${this.#label} ${id}`)
    }
    this.#position = entry.position
    this.#settled.add(entry)

    // The gap for another topic may still follow.
    const skipped = this.owed().find(
      (owed) => owed.position < entry.position && (owed.topic === entry.topic || !log.losses.has(owed)),
    )
    if (skipped) journal.violate('1: a message is lost without a gap', `${this.#label} ${log.cursor(skipped.position)}`)
    return entry
  }

  /** A gap covers only messages that are really gone. */
  recordGap({reason, topics, firstAvailable}: Gap): void {
    const log = this.#world.broker.logOf(firstAvailable)
    this.#log ??= log
    if (reason === 'epoch' && log !== this.#log) {
      this.#log = log
      this.#position = 0
    }
    this.waive((entry) => log.losses.has(entry) && (topics.length === 0 || topics.includes(entry.topic)))
  }
}

/** Whether a start position is certain to include a message that was published before the call. */
export function isHistory({position, time}: Entry, from: StartPosition): boolean {
  if (typeof from === 'string') return from === 'earliest'
  if ('since' in from) return time >= from.since.getTime()
  return 'after' in from && position > (parseCursor(from.after)?.position ?? 0)
}
