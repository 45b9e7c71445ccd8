import {expect, test} from 'vitest'

import {createPollableClock} from '../src/shared/pollable-clock.js'
import {FakeClock} from './support/clock.js'

test('a timer that a browser delays fires once, at the next poll', () => {
  const clock = new FakeClock()
  const pollable = createPollableClock({
    now: () => clock.now(),
    date: () => clock.date(),
    after: (ms, callback) => clock.after(ms + 60_000, callback),
    random: () => clock.random(),
  })
  const called: string[] = []
  pollable.after(1_000, () => called.push('due'))
  pollable.after(1_000, () => called.push('cancelled'))()
  pollable.after(2_000, () => called.push('later'))
  clock.advance(1_000)
  expect(called).toEqual([])
  pollable.fireDueTimers()
  expect(called).toEqual(['due'])
  clock.advance(120_000)
  expect(called).toEqual(['due', 'later'])
})
