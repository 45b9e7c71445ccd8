import type {Clock} from './clock.js'
import type {Diagnosis} from './retry.js'
import type {ConnectionState} from './state.js'

/** A gateway may reject everything for a moment during a deployment. After this long, the session has probably ended. */
const DENIED_AFTER_MS = 30_000

/** Finds out whether a gateway keeps answering all requests with 401 or 403. */
export interface Denial {
  /** The client's state during a denial. It stays the same object, so that state listeners are called only once. */
  state?: ConnectionState | undefined
  /** Records a failed attempt of a stream. Returns a limit for the backoff, so that a denial isn't reported late. */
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

      // Without a diagnosis, the application's `token` or `url` has failed.
      if (!diagnosis || !deadlines.size) denial.clear()
      return Infinity
    },
    clear() {
      deadlines.clear()
      denial.state = undefined
    },
  }
  return denial
}
