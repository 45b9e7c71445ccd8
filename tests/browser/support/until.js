import assert from 'node:assert/strict'
import {setTimeout as pause} from 'node:timers/promises'
import {isDeepStrictEqual} from 'node:util'

/** The polling interval grows by a tenth each time, so that a long wait leaves the cores to what it waits for. */
const POLL_INTERVAL_MS = {first: 20, growth: 1.1, max: 150}

/** Longest wait for a condition. Generous: only a failure takes that long. */
export const WAIT_TIMEOUT_MS = 120_000

/**
 * Waits until a condition returns something truthy, and returns that.
 *
 * A `TypeError` means “not yet”: it comes of reading what isn't there, and of a `fetch` that nobody answers. Any other
 * error ends the wait.
 *
 * @template T
 * @param {string} what What is being waited for, for the error message.
 * @param {() => T | Promise<T>} condition
 */
export async function until(what, condition, timeoutMs = WAIT_TIMEOUT_MS) {
  const deadline = performance.now() + timeoutMs
  for (let intervalMs = POLL_INTERVAL_MS.first; ; intervalMs *= POLL_INTERVAL_MS.growth) {
    let cause
    try {
      const result = await condition()
      if (result) return result
    } catch (error) {
      if (!(error instanceof TypeError)) throw error
      cause = error
    }
    if (performance.now() > deadline) throw new Error(`timed out after ${timeoutMs} ms waiting for ${what}`, {cause})
    await pause(Math.min(intervalMs, POLL_INTERVAL_MS.max))
  }
}

/**
 * Waits until something has a value. If it doesn't get it, the error shows the difference.
 *
 * @param {string} what
 * @param {() => unknown} read
 * @param {unknown} expected
 */
export async function untilEqual(what, read, expected) {
  await until(what, async () => isDeepStrictEqual(await read(), expected)).catch(async (error) => {
    assert.deepEqual(await read(), expected)
    throw error
  })
}
