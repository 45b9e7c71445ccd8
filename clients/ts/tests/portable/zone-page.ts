// A page with zone.js, which watches for wake-ups in a zone of its own, as an application of Angular does.
import 'zone.js'

import {systemClock, type Clock} from '../../src/basics/clock.js'
import {createWakeups} from '../../src/requests/wakeup.js'

const CHECKS_BEFORE_SLEEP = 2
const SLEEP_MS = 60_000

/** Resolves at the first wake-up, with what Angular would have noticed. */
function run(): Promise<object> {
  let tasks = 0
  const application = Zone.current.fork({
    name: 'application',
    onInvokeTask(delegate, _, target, task, self, args) {
      tasks++
      return delegate.invokeTask(target, task, self, args)
    },
  })

  let timers = 0
  let sleptMs = 0
  const clock: Clock = {
    ...systemClock,
    date: () => Date.now() + sleptMs,
    after(ms, callback) {
      if (timers++ === CHECKS_BEFORE_SLEEP) sleptMs = SLEEP_MS
      return systemClock.after(ms, callback)
    },
  }

  return new Promise((resolve) => {
    const listener = (reason: string): void => {
      if (reason === 'sleep') resolve({tasks, zone: Zone.current.name})
    }
    application.run(() => createWakeups(clock, () => {}).listen(listener))
  })
}

Object.assign(globalThis, {run})
