/** The client's source of time and random numbers, which tests can replace. */
export interface Clock {
  /** Returns the time of a monotonic clock, in milliseconds. */
  now(): number
  /** Wall-clock time, in milliseconds since 1970. */
  date(): number
  /** Calls back once after `ms` milliseconds. Returns a function that cancels the call. */
  after(ms: number, callback: () => void): () => void
  /** Returns a random number that is at least 0 and below 1. */
  random(): number
}

/** The longest delay that `setTimeout` supports. With a longer one, it fires at once. */
const TIMER_MS_MAX = 2 ** 31 - 1

export const systemClock: Clock = {
  now: () => performance.now(),
  date: () => Date.now(),
  after: (ms, callback) => {
    const timer = setTimeout(callback, Math.min(ms, TIMER_MS_MAX))
    return () => clearTimeout(timer)
  },
  random: () => Math.random(),
}

/**
 * Returns a function that tells the milliseconds since this call. It uses both clocks: the monotonic one may stop while
 * the machine sleeps, and the wall clock may be set back.
 */
export function stopwatch(clock: Clock): () => number {
  const now = clock.now()
  const date = clock.date()
  return () => Math.max(clock.now() - now, clock.date() - date)
}
