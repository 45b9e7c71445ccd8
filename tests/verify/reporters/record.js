import {appendFileSync} from 'node:fs'

const MESSAGE_LINES_MAX = 12
const LINE_LENGTH_MAX = 300

/** Tells `step` of a failed test, and of the arguments with which its suite runs only that. */
export function record(name, ...args) {
  const {FAILURES} = process.env
  if (FAILURES) appendFileSync(FAILURES, `${[name.replace(/\s/g, ' '), ...args].join('\t')}\n`)
}

/** Tells `step` how the message of a failed test begins. */
export function recordMessage(name, message) {
  const {MESSAGES} = process.env
  if (!MESSAGES || !message) return

  const lines = message.split('\n').filter(Boolean).slice(0, MESSAGE_LINES_MAX)
  const excerpt = lines.map((line) => `    ${line.slice(0, LINE_LENGTH_MAX)}\n`).join('')
  appendFileSync(MESSAGES, `  ${name.replace(/\s/g, ' ')}\n${excerpt}`)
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
