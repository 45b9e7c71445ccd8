import {systemClock, type Clock} from '../basics/clock.js'

/** A clock whose timers can also be polled. */
export interface PollableClock extends Clock {
  fireDueTimers(): void
}

/**
 * The clock of the tab or worker that owns the shared stream. Browsers delay a background tab's timers by up to a
 * minute, but not its messages, so each message from another tab polls the timers.
 */
export function createPollableClock(clock = systemClock): PollableClock {
  /** When each pending callback is due. */
  const timers = new Map<() => void, number>()
  return {
    ...clock,
    after(ms, callback) {
      const run = (): void => {
        if (timers.delete(run)) callback()
      }
      timers.set(run, clock.now() + ms)
      const cancel = clock.after(ms, run)
      return () => {
        timers.delete(run)
        cancel()
      }
    },
    fireDueTimers() {
      for (const [run, at] of timers) if (at <= clock.now()) run()
    },
  }
}
