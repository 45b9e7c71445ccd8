// A reporter for `node --test`. It prints the line that `step` looks for, for each test that did not run, and records
// failures and durations.
import {relative} from 'node:path'

import {patternOf, record, recordDuration} from './record.js'

const NOT_CHOSEN = 'test name does not match pattern'

export default async function* report(events) {
  const names = []
  for await (const {type, data} of events) {
    if (type === 'test:start') names.splice(data.nesting, Infinity, data.name)
    if (type !== 'test:pass' && type !== 'test:fail') continue
    const reason = data.skip ?? data.todo
    if (reason === NOT_CHOSEN) continue
    // A subtest counts as a part of its whole test.
    if (data.nesting === 0) recordDuration(`${relative('.', data.file)}: ${data.name}`, data.details.duration_ms)
    if (reason) yield `SKIPPED ${data.name}: ${reason === true ? 'no reason given' : reason}\n`
    else if (type === 'test:fail' && data.details.error.failureType !== 'subtestsFailed') {
      recordFailure(data.file, names.slice(0, data.nesting + 1))
    }
  }
}

/** A subtest is run by its whole test, whose state it shares. */
function recordFailure(path, names) {
  const file = relative('.', path)
  const only = `--test-name-pattern=${patternOf(names[0])}`
  if ([path, file].includes(names[0])) record(`${file}: failed outside of its tests, crashed or timed out`, file)
  else if (file.includes('.test.')) record(`${file}: ${names.join(' > ')}`, only, file)
  // A helper has declared it, and Node.js names only the helper's file.
  else record(names.join(' > '), only)
}
