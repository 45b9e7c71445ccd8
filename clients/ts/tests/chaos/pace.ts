/** Time as a busy machine has it: only pauses count that have ended about when they should. */
import {monitorEventLoopDelay} from 'node:perf_hooks'
import {setTimeout as sleep} from 'node:timers/promises'

const PAUSE_MS = 500

const LAG_MS_MAX = 100

/** A request takes about ten turns of the event loop through the intermediary, and the shortest token lives 10 s. */
const STALL_MS = 1_000

/** Returns a function that ends the watch, and tells whether the machine has let this process stall meanwhile. */
export function watchStalls(): () => boolean {
  const delays = monitorEventLoopDelay({resolution: PAUSE_MS})
  delays.enable()
  return () => {
    delays.disable()
    return delays.max / 1e6 > PAUSE_MS + STALL_MS
  }
}

async function isOnTime(ms: number): Promise<boolean> {
  const startedAt = performance.now()
  await sleep(ms)
  return performance.now() - startedAt < ms + LAG_MS_MAX
}

/** Waits until there is nothing to complain of, or for this time. Returns the last complaints. */
export async function settle(withinMs: number, complain: () => string[] | Promise<string[]>): Promise<string[]> {
  for (let leftMs = withinMs; ; leftMs -= (await isOnTime(PAUSE_MS)) ? PAUSE_MS : 0) {
    const complaints = await complain()
    if (!complaints[0] || leftMs <= 0) return complaints
  }
}

/**
 * Runs jobs side by side, as many as the machine keeps up with: the next begins when the last has called `started`, and
 * timers are on time. More would make requests time out, and their retries would keep it that way.
 */
export async function runAll(jobs: readonly ((started: () => void) => Promise<void>)[], atOnce: number): Promise<void> {
  const running = new Set<Promise<unknown>>()
  for (const job of jobs) {
    if (running.size >= atOnce) await Promise.race(running)
    while (!(await isOnTime(LAG_MS_MAX)));
    await new Promise<void>((started) => {
      const done: Promise<unknown> = job(started).then(() => (started(), running.delete(done)))
      running.add(done)
    })
  }
  await Promise.all(running)
}
