import type {Reporter} from 'vitest/node'

/** Prints the line that tests/verify/step looks for, for each test that did not run. */
export const skips: Reporter = {
  onTestRunEnd(modules) {
    for (const test of modules.flatMap(({children}) => [...children.allTests('skipped')])) {
      const result = test.result()
      // `skipIf` takes no reason, and is used for tests with a browser.
      const reason = (result.state === 'skipped' && result.note) || process.env['NO_BROWSER'] || 'no reason given'
      console.log(`SKIPPED ${test.fullName}: ${reason}`)
    }
  },
}
