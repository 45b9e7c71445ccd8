import {setTimeout as pause} from 'node:timers/promises'

/** Polling interval. */
const POLL_INTERVAL_MS = 20

/** Longest wait for a condition. Generous: only a failure takes that long. */
export const WAIT_TIMEOUT_MS = 120_000

/**
 * Waits until a condition returns something truthy, and returns that.
 *
 * @template T
 * @param {string} what What is being waited for, for the error message.
 * @param {() => T | Promise<T>} condition
 */
export async function until(what, condition) {
  const deadline = performance.now() + WAIT_TIMEOUT_MS
  for (;;) {
    const result = await condition()
    if (result) return result
    if (performance.now() > deadline) throw new Error(`timed out after ${WAIT_TIMEOUT_MS} ms waiting for ${what}`)
    await pause(POLL_INTERVAL_MS)
  }
}
