import type {Clock} from '../basics/clock.js'
import type {Diagnosis} from '../requests/retry.js'
import type {ConnectionState} from '../requests/state.js'

/**
 * How long a gateway must reject all requests before the state becomes `denied`. A shorter period may be a deployment,
 * while a longer one suggests that the user's session has expired.
 */
const DENIED_AFTER_MS = 30_000

/** Finds out whether a gateway keeps answering all requests with 401 or 403. */
export interface Denial {
  /** The client's state during a denial. It stays the same object, so that state listeners are called only once. */
  state?: ConnectionState | undefined
  /**
   * Records a failed attempt of a stream. Returns the longest allowed wait before the next attempt, in milliseconds, so
   * that a long backoff doesn't delay the state `denied`.
   */
  record(diagnosis: Diagnosis | undefined): number
  clear(): void
}

export function createDenial(clock: Clock): Denial {
  /** For each address that rejects all requests, the time at which the state becomes `denied`. */
  const deadlines = new Map<string, number>()

  const denial: Denial = {
    record(diagnosis) {
      if (diagnosis?.denial) {
        const deadline = deadlines.get(diagnosis.url) ?? clock.now() + DENIED_AFTER_MS
        deadlines.set(diagnosis.url, deadline)
        if (clock.now() < deadline) return deadline - clock.now()
        denial.state ??= {kind: 'denied', error: diagnosis.denial, isRetrying: true}
      } else if (diagnosis) {
        deadlines.delete(diagnosis.url)
      }

      // There is no diagnosis if the application's `token` or `url` function failed, which says nothing about the
      // gateway.
      if (!diagnosis || deadlines.size === 0) denial.clear()
      return Infinity
    },
    clear() {
      deadlines.clear()
      denial.state = undefined
    },
  }
  return denial
}
