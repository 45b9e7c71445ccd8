import {expect, test} from 'vitest'

import {assemble} from '../src/client.js'
import {createContext} from '../src/context.js'
import {createRemote} from '../src/shared/remote.js'
import {FakeClock} from './support/clock.js'

test("a tab uses its own time if an older hub doesn't send the broker's", () => {
  const options = {url: () => [], clock: new FakeClock()}
  const context = createContext(options)
  const remote = createRemote(options, context.states, () => {})
  remote.receive({kind: 'welcome', hub: 'old'})
  remote.receive({kind: 'state', hub: 'old', state: {kind: 'idle'}})
  expect(assemble(options, context, remote).now()).toBe(options.clock.date())
})
