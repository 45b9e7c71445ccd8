/** Random choices that a seed fixes (SplitMix32). A run draws too many to afford a cryptographic hash for each. */
export class Random {
  #state: number

  constructor(seed: number) {
    this.#state = seed
  }

  /** A number that is at least 0 and below 1. */
  fraction(): number {
    this.#state = (this.#state + 0x9e3779b9) | 0
    let mixed = Math.imul(this.#state ^ (this.#state >>> 16), 0x85ebca6b)
    mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35)
    return ((mixed ^ (mixed >>> 16)) >>> 0) / 2 ** 32
  }

  /** A whole number from `min` to `max`. */
  between(min: number, max: number): number {
    return min + Math.floor(this.fraction() * (max - min + 1))
  }

  oneIn(count: number): boolean {
    return this.between(1, count) === 1
  }

  pick<const T>(list: readonly T[]): T {
    return list[this.between(0, list.length - 1)] as T
  }

  /** An independent generator, whose use doesn't affect this one. */
  fork(): Random {
    return new Random(this.between(0, 2 ** 31))
  }
}
