import {appendFileSync} from 'node:fs'

/** Tells `step` of a failed test, and of the arguments with which its suite runs only that. */
export function record(name, ...args) {
  const {FAILURES} = process.env
  if (FAILURES) appendFileSync(FAILURES, `${[name.replace(/\s/g, ' '), ...args].join('\t')}\n`)
}

/** Tells `step` how long a test took. */
export function recordDuration(name, durationMs) {
  const {DURATIONS} = process.env
  if (DURATIONS) appendFileSync(DURATIONS, `${(durationMs / 1000).toFixed(3)}\t${name.replace(/\s/g, ' ')}\n`)
}

/** A regular expression, on one line, for this name alone. */
export function patternOf(name) {
  return `^${name.replace(/[\\^$.*+?()[\]{}|/]/g, '\\$&').replace(/[^\S ]/g, '\\s')}$`
}
