import type {Clock} from '../../../src/index.js'
import type {Random} from '../random.js'

const START_DATE = Date.parse('2030-01-01T00:00:00Z')

interface Timer {
  readonly dueAt: number
  readonly callback: () => void
}

/** Virtual time, which jumps from one timer to the next. */
export class VirtualClock implements Clock {
  #now = 0
  /** Sorted by due time, and then by age. */
  readonly #timers: Timer[] = []
  readonly #random: Random

  constructor(random: Random) {
    this.#random = random
  }

  now(): number {
    return this.#now
  }

  date(): number {
    return START_DATE + this.#now
  }

  random(): number {
    return this.#random.fraction()
  }

  after(ms: number, callback: () => void): () => void {
    const timers = this.#timers
    const timer = {dueAt: this.#now + Math.ceil(ms), callback}
    const next = timers.findIndex(({dueAt}) => dueAt > timer.dueAt)
    timers.splice(next < 0 ? timers.length : next, 0, timer)

    return () => {
      const index = timers.indexOf(timer)
      if (index >= 0) timers.splice(index, 1)
    }
  }

  wait(ms: number): Promise<void> {
    return new Promise((resolve) => this.after(ms, resolve))
  }

  /** Fires the timers of the next `ms` milliseconds. As in an event loop, all microtasks run between two timers. */
  async advance(ms: number): Promise<void> {
    const end = this.#now + ms
    for (;;) {
      await new Promise((resolve) => queueMicrotask(() => process.nextTick(resolve)))
      const [timer] = this.#timers
      if (!timer || timer.dueAt > end) break

      this.#timers.shift()
      this.#now = timer.dueAt
      timer.callback()
    }
    this.#now = end
  }
}

/** The clock of the client's device. Its date may be wrong, and it keeps track of the client's timers. */
export class DeviceClock implements Clock {
  readonly timers = new Set<{readonly ms: number}>()
  readonly #clock: Clock
  readonly #skewMs: number

  constructor(clock: Clock, skewMs: number) {
    this.#clock = clock
    this.#skewMs = skewMs
  }

  now(): number {
    return this.#clock.now()
  }

  date(): number {
    return this.#clock.date() + this.#skewMs
  }

  random(): number {
    return this.#clock.random()
  }

  after(ms: number, callback: () => void): () => void {
    const timer = {ms}
    this.timers.add(timer)
    const cancel = this.#clock.after(Math.max(ms, 1), () => {
      this.timers.delete(timer)
      callback()
    })

    return () => {
      this.timers.delete(timer)
      cancel()
    }
  }
}
