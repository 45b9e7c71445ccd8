// A reporter for vitest that records failures and durations.
import {relative} from 'node:path'

import {patternOf, record, recordDuration, recordMessage} from './record.js'

export default class Records {
  onTestCaseResult(test) {
    recordDuration(`${relative('.', test.module.moduleId)}: ${test.fullName}`, test.diagnostic()?.duration ?? 0)
  }

  onTestRunEnd(modules, unhandledErrors) {
    for (const module of modules) {
      const file = relative('.', module.moduleId)
      for (const test of module.children.allTests('failed')) {
        record(`${file}: ${test.fullName}`, file, `--testNamePattern=${patternOf(test.fullName)}`)
        recordMessage(`${file}: ${test.fullName}`, test.result().errors[0]?.message)
      }
      const hasCrashed = ['queued', 'pending'].includes(module.state())
      const hasErrors = [module, ...module.children.allSuites()].some((suite) => suite.errors().length > 0)
      if (hasCrashed || hasErrors || unhandledErrors.some((error) => error.VITEST_TEST_PATH === module.moduleId)) {
        record(`${file}: failed outside of its tests, crashed or timed out`, file)
      }
    }
  }
}
