import {stopwatch, type Clock} from '../basics/clock.js'
import {CLOCK_CHECK_MS, SUSPENDED_MS_MIN} from '../basics/limits.js'
import {pageOrigin} from '../basics/origin.js'

/**
 * Why retrying may succeed now.
 *
 * - `network`: the network is back, or the page was restored from the back/forward cache.
 * - `sleep`: the device was asleep.
 * - `resumed`: the page has become visible, or its timers run again. Its connections are probably intact.
 */
export type WakeupReason = 'network' | 'sleep' | 'resumed'

/** Tells a client when its page or worker wakes. It watches for that only while it has listeners. */
export interface Wakeups {
  /** Counts the wake-ups after which connections may be dead. */
  interruptions: number
  /** Calls `listener` on every wake-up. Returns a function that removes it. */
  listen(listener: (reason: WakeupReason) => void): () => void
  /** A timer for backoffs: like {@link Clock.after}, but a wake-up calls back early. */
  after(ms: number, callback: () => void): () => void
  notify(reason: WakeupReason): void
}

/** A zone of zone.js. Angular detects changes after each timer that was started in its zone. */
interface Zone {
  /** Optional, since a page may have an unrelated global named `Zone`. */
  run?<T>(callback: () => T): T
}

const zones = (): {root: Zone; current: Zone} | undefined => Reflect.get(globalThis, 'Zone')
const runIn = <T>(zone: Zone | undefined, callback: () => T): T => (zone?.run ? zone.run(callback) : callback())

const PAGE_EVENTS = ['online', 'pageshow', 'visibilitychange'] as const

/** `prepare` is called on every wake-up, before the listeners. */
export function createWakeups(clock: Clock, prepare: () => void): Wakeups {
  const listeners = new Set<(reason: WakeupReason) => void>()
  /** How long the device has slept since the last check of the clocks. */
  let sleptMs = (): number => 0
  let cancelCheck = (): void => {}
  /** The application's zone, in which the listeners are called. The check itself runs outside of it. */
  let zone: Zone | undefined

  const onPageEvent = ({type, persisted}: Event & {persisted?: boolean}): void => {
    // `pageshow` also fires when a page loads, and `visibilitychange` when it is hidden.
    if (type === 'online' || persisted) wakeups.notify('network')
    else if (type === 'visibilitychange' && document.visibilityState === 'visible') wakeups.notify('resumed')
  }

  /**
   * No event tells a worker or a visible page that the device has slept. On most systems, the monotonic clock stops
   * during sleep, and falls behind the wall clock. On the others, the timer is merely late, as in a background tab.
   */
  const restartCheck = (): void => {
    cancelCheck()
    const startedAt = clock.now()
    const elapsedMs = stopwatch(clock)
    sleptMs = () => elapsedMs() - (clock.now() - startedAt)
    if (!pageOrigin() || listeners.size === 0) return

    const check = (): void => {
      if (elapsedMs() > CLOCK_CHECK_MS + SUSPENDED_MS_MIN) runIn(zone, () => wakeups.notify('resumed'))
      else restartCheck()
    }
    cancelCheck = runIn(zones()?.root, () => clock.after(CLOCK_CHECK_MS, check))
  }

  const updateWatching = (): void => {
    // Server runtimes may lack these functions.
    const {addEventListener, removeEventListener} = globalThis as Partial<typeof globalThis>
    const update = listeners.size > 0 ? addEventListener : removeEventListener
    for (const type of PAGE_EVENTS) update?.(type, onPageEvent)
    zone = zones()?.current
    restartCheck()
  }

  const wakeups: Wakeups = {
    interruptions: 0,
    listen(listener) {
      listeners.add(listener)
      if (listeners.size === 1) updateWatching()

      return () => {
        const wasListening = listeners.delete(listener)
        if (wasListening && listeners.size === 0) updateWatching()
      }
    },
    after(ms, callback) {
      const cancel = (): void => {
        cancelTimer()
        stopListening()
      }
      const run = (): void => {
        cancel()
        callback()
      }

      const cancelTimer = clock.after(ms, run)
      const stopListening = wakeups.listen(run)
      return cancel
    },
    notify(reason) {
      if (reason === 'resumed' && sleptMs() > SUSPENDED_MS_MIN) reason = 'sleep'
      // One sleep is reported only once.
      restartCheck()

      if (reason !== 'resumed') wakeups.interruptions++
      prepare()
      for (const listener of [...listeners]) if (listeners.has(listener)) listener(reason)
    },
  }
  return wakeups
}
