import {createHash} from 'node:crypto'

/** Random choices that a seed fixes. */
export class Random {
  readonly #seed: number
  #draws = 0

  constructor(seed: number) {
    this.#seed = seed
  }

  /** A whole number from `min` to `max`. */
  between(min: number, max: number): number {
    const hash = createHash('sha256').update(`${this.#seed} ${this.#draws++}`).digest()
    return min + (hash.readUInt32BE() % (max - min + 1))
  }

  oneIn(count: number): boolean {
    return this.between(1, count) === 1
  }

  pick<const T>(list: readonly T[]): T {
    return list[this.between(0, list.length - 1)] as T
  }

  /** Calls `draw` from `min` to `max` times. */
  some<T>(min: number, max: number, draw: () => T): T[] {
    return Array.from({length: this.between(min, max)}, draw)
  }
}
