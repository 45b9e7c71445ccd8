// Runs the client through simulated scenarios. tests/README.md describes the model, and `make client-model` its options.
import {expect, test, vi} from 'vitest'

import {loadLibrary} from './library.js'
import {describeFailures, search, trace} from './search.js'

// A few messages fill the queue of a loop, since the checks of thousands would take too long.
vi.mock(import('../../src/basics/limits.js'), async (original) => ({
  ...(await original()),
  UNREAD_MAX: 2 as never,
  EXCESS_CHARS_MAX: 300 as never,
}))

const FIXED_RUNS = 300

const FIRST_SEED = Number(process.env['MODEL_SEED'] || 1)
const RUNS = Number(process.env['MODEL_RUNS'] || FIXED_RUNS)
const library = await loadLibrary(process.env['MODEL_CLIENT'] || undefined)

/** The events that show that each feature and each fault has taken effect. */
const COVERAGE = {
  starts: ['subscribe (now)', 'subscribe (earliest)', 'subscribe (last)', 'subscribe (after)', 'subscribe (since)'],
  lifecycle: ['unsubscribe', 'effect runs again', 'close'],
  deliveries: ['message', 'gap (retention)', 'gap (recreated)', 'gap (epoch)', 'deletion'],
  publishes: ['acknowledged', 'acknowledged again', 'publish fails (topic-not-found)'],
  sharing: ['publish to several topics'],
  latest: ['publish (latest)', 'replaced'],
  tabs: ['tab closes (hub in a tab)', 'tab closes (hub in a worker)'],
  users: ['sign in', 'sign out', 'publish fails (user-changed)', 'subscription fails (unauthenticated)'],
  cookies: ['cookie tab', 'cookie tab (named)', 'publish fails (closed)'],
  loops: ['loop gets', 'loop throws', 'loop stalls beside other subscriptions'],
  presence: ['join or leave', 'members', 'status'],
  lists: ['rows', 'removal', 'bulk update', 'reload', 'load fails'],
  transports: ['live (stream)', 'live (polling)', 'live (buffered)'],
  permissions: ['grant', 'revoke', 'refreshToken', 'subscription fails (forbidden)'],
  tokens: ['tokenFor', 'token request (expiring)', 'token request (refused)', 'token route returns an expired token'],
  tokenRoute: ['token route throws', 'token route hangs', 'token route returns an error page'],
  network: ['cut', 'silence', 'no free connection', 'unreadable response'],
  proxy: ['rate limit on /sse', 'rate limit on /topics', 'rejected by rate limit', 'rejected by gateway error'],
  firewall: ['rejected by firewall', 'subscription fails (status-403)', 'publish fails (unreachable)'],
  broker: ['no leader', 'move', 'restore'],
}

test('the client keeps its invariants with every feature and fault', {timeout: 0}, async () => {
  if (RUNS === 1) console.log(await trace(library, FIRST_SEED))

  const findings = await search(library, FIRST_SEED, RUNS)

  if (findings.failures.size > 0) expect.fail(await describeFailures(library, findings))
  if (RUNS >= FIXED_RUNS)
    expect(
      Object.values(COVERAGE)
        .flat()
        .filter((event) => !findings.events.has(event)),
    ).toEqual([])
})

test.each([
  ['a proxy that answers 401 ends no subscription once another stream has reached the broker', 12821],
  ["a firewall's rejections don't deny a publish the token that it needs", 5421],
  ['a replacement that polls reports no gap for what the old stream has delivered', 13549],
])('%s', async (_, seed) => {
  expect([...(await search(library, seed, 1)).failures.keys()]).toEqual([])
})

test('a seed repeats its run exactly', async () => {
  for (let seed = 1; seed <= 10; seed++) expect(await trace(library, seed)).toBe(await trace(library, seed))
})
