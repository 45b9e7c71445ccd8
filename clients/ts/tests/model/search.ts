import {setImmediate} from 'node:timers/promises'
import {inspect} from 'node:util'

import type {Violation} from './journal.js'
import type {Library} from './library.js'
import {run} from './run.js'

const SEEDS_SHOWN_MAX = 8
const TRACE_LINES_MAX = 30

export interface Findings {
  /** The kinds of events that have occurred in any run. */
  readonly events: ReadonlySet<string>
  /** The runs with each violation, and the length of their trace up to it. */
  readonly failures: ReadonlyMap<Violation, readonly Failure[]>
}

interface Failure {
  readonly seed: number
  readonly lines: number
}

/** Runs a build of the client through the scenarios of consecutive seeds. */
export async function search(library: Library, firstSeed: number, count: number): Promise<Findings> {
  const events = new Set<string>()
  const failures = new Map<Violation, Failure[]>()
  for (let seed = firstSeed; seed < firstSeed + count; seed++) {
    const {journal} = await run(library, seed)
    for (const event of journal.events) events.add(event)
    for (const [violation, lines] of journal.violations) {
      failures.set(violation, [...(failures.get(violation) ?? []), {seed, lines}])
    }
    // A run never returns to the event loop, which the test runner needs.
    await setImmediate()
  }
  return {events, failures}
}

/** Describes each violation with its seeds, and with the end of the shortest trace that leads to it. */
export async function describeFailures(library: Library, {failures}: Findings): Promise<string> {
  const report: string[] = []
  for (const [violation, runs] of failures) {
    const shortest = [...runs].sort((one, other) => one.lines - other.lines).slice(0, SEEDS_SHOWN_MAX)
    const {seed, lines} = shortest[0] as Failure
    report.push(
      `Violation ${violation}, in ${runs.length} runs, such as the seeds ${shortest.map(({seed}) => seed).join(', ')}`,
      await trace(library, seed, Math.max(0, lines - TRACE_LINES_MAX), lines),
      `For the whole trace: make client-model SEED=${seed} RUNS=1\n`,
    )
  }
  return report.join('\n')
}

/** Repeats a run, and returns its settings and a range of its journal. */
export async function trace(library: Library, seed: number, start = 0, end = Infinity): Promise<string> {
  const {journal, settings} = await run(library, seed)
  const heading = `Seed ${seed}: ${inspect(settings, {breakLength: Infinity, compact: true})}`
  return [heading, ...journal.lines.slice(start, end)].join('\n  ')
}
