import type {World} from './world.js'

/** A poll collects events for half a second, and the client may wait a second for each of two new tokens. */
const BASE_MS = 2_500

/** A token fetch counts as one. Most calls take under five, but a call may wait while forbidden topics are singled out. */
const ROUND_TRIPS_MAX = 20

/** Each subscription that is rejected may cost another useless token, which counts for some time: see tests/retries/README.md. */
const REJECTION_MS = 1_000
const REJECTIONS_MAX = 5
export const RENEWAL_WINDOW_MS = 5_000

/** Checks invariant 9 for something that the application has waited for since a date. */
export function checkDeadline(world: World, since: number, detail: string): void {
  const {clock, isUnhindered, journal, roundTripMsMax, subscriptionFailures} = world
  if (!isUnhindered) return

  const rejections = subscriptionFailures.filter((date) => date > since - RENEWAL_WINDOW_MS).length
  const allowedMs = BASE_MS + ROUND_TRIPS_MAX * roundTripMsMax + Math.min(rejections, REJECTIONS_MAX) * REJECTION_MS
  const waitedMs = clock.date() - since
  if (waitedMs > allowedMs) journal.violate('9: something is late without a fault', `${detail} after ${waitedMs} ms`)
}
