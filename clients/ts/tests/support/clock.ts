import type {Clock} from '../../src/basics/clock.js'

/** A clock that only moves when a test moves it. */
export class FakeClock implements Clock {
  #now = 0
  #date = Date.parse('2026-01-01T00:00:00Z')
  readonly #timers = new Set<{at: number; callback: () => void}>()
  /** The numbers that `random` returns in turn, repeated. */
  randomValues: number[] = [0.5]
  #randomCalls = 0

  now(): number {
    return this.#now
  }

  date(): number {
    return this.#date + this.#now
  }

  setDate(ms: number): void {
    this.#date = ms - this.#now
  }

  after(ms: number, callback: () => void): () => void {
    const timer = {at: this.#now + ms, callback}
    this.#timers.add(timer)
    return () => this.#timers.delete(timer)
  }

  random(): number {
    return this.randomValues[this.#randomCalls++ % this.randomValues.length] as number
  }

  /** Milliseconds until each timer fires. */
  get timers(): number[] {
    return [...this.#timers].map(({at}) => at - this.#now).sort((a, b) => a - b)
  }

  /** Advances time, and fires the timers that are due. */
  advance(ms: number): void {
    const end = this.#now + ms
    for (;;) {
      const due = [...this.#timers].filter(({at}) => at <= end).sort((a, b) => a.at - b.at)[0]
      if (!due) break
      this.#timers.delete(due)
      this.#now = Math.max(this.#now, due.at)
      due.callback()
    }
    this.#now = end
  }

  /** The machine slept: time has passed, and every timer is late. */
  sleep(ms: number): void {
    this.#now += ms
    this.advance(0)
  }
}
