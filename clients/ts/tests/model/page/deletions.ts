import type {Deletion, Entry} from '../broker/log.js'
import {includes} from '../topics.js'
import type {World} from '../world/world.js'

/** Checks that a subscription learns of each deletion after it is ready, and never after the topic's next message. */
export class Deletions {
  readonly #world: World
  readonly #label: string
  readonly #names: readonly string[]
  /** The deletions that need no further report. One report may stand for several deletions of a topic. */
  readonly #settled = new Set<Deletion>()

  constructor(world: World, label: string, names: readonly string[]) {
    this.#world = world
    this.#label = label
    this.#names = names
  }

  expectFromNow(): void {
    for (const deletion of this.#of(this.#names)) this.#settled.add(deletion)
  }

  /** @param received The messages that the subscription has received in the current epoch. */
  recordReport(topic: string, received: readonly Entry[]): void {
    const {broker, journal} = this.#world
    journal.record('deletion', `${this.#label} ${topic}`)

    const deletions = this.#of([topic])
    for (const deletion of deletions) this.#settled.add(deletion)

    // A deletion has no position, so only a message that the broker can still replay shows that it is an old one.
    const isRetained = (entry: Entry): boolean => broker.logs.every(({losses}) => !losses.has(entry))
    const newest = received.filter((entry) => entry.topic === topic && isRetained(entry)).at(-1)?.position ?? 0
    if (!deletions.some(({position}) => position >= newest)) {
      journal.violate('1: a deletion is reported after a newer message', `${this.#label} ${topic}`)
    }
  }

  missing(): string | undefined {
    // The gap of a restore stands for any deletion.
    if (this.#world.broker.logs.length > 1) return undefined
    const missed = this.#of(this.#names).find((deletion) => !this.#settled.has(deletion))
    return missed && `lacks the deletion of ${missed.topic}`
  }

  #of(names: readonly string[]): Deletion[] {
    return this.#world.broker.logs.flatMap(({deletions}) => deletions).filter(({topic}) => includes(names, topic))
  }
}
