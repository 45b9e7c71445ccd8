const BURSTS = Number(process.env.BURSTS) || 15

/**
 * Publishes bursts of three numbers. After each burst, nothing is published until `waitForValues` has seen all of them.
 * The test's output shows the longest of these waits.
 */
export async function publishBursts(t, publish, waitForValues) {
  const values = []
  let longestWaitMs = 0
  for (let burst = 0; burst < BURSTS; burst++) {
    for (let n = 0; n < 3; n++) {
      values.push(values.length + 1)
      await publish(values.length)
    }

    const publishedAt = performance.now()
    await waitForValues(values)
    longestWaitMs = Math.max(longestWaitMs, performance.now() - publishedAt)
  }
  t.diagnostic(`the slowest of ${BURSTS} bursts took ${Math.round(longestWaitMs)} ms`)
}
