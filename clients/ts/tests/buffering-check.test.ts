// Which evidence makes a client switch to polling. Time and the network are simulated.
import {setImmediate as nextTurn} from 'node:timers/promises'

import {expect, onTestFinished, test} from 'vitest'

import {createClient, type SchemalessOptions} from '../src/index.js'
import {FakeClock} from './support/clock.js'
import {message, ready} from './support/mock-server.js'

/** The chunks of a response by the second after the request. An empty one ends it. */
type Timeline = Record<number, string>

const CHECK = 'event: repl.check\ndata: {}\n\n'
const TOGETHER = {2.5: CHECK + CHECK, 2.6: ''}
const APART = {1: CHECK, 3: CHECK, 4: ''}
const TIME = {'Repl-Time': '2026-01-01T00:00:00.000Z'}

/** Returns the kinds of requests that a client makes in its first 25 seconds. */
async function simulate(
  stream: Timeline,
  check: Timeline,
  options: Partial<SchemalessOptions> = {},
  time: object = TIME,
) {
  const clock = new FakeClock()
  const requests = new Set<string>()
  const fetch = async (url: unknown): Promise<Response> => {
    // Any other response takes as long as the start of the stream, if that has one.
    const startMs = 1_000 * Number(Object.keys(stream)[0] ?? 0)
    if (!`${url}`.includes('/sse'))
      return new Promise((resolve) => clock.after(startMs, () => resolve(new Response('{}'))))
    const kind = /check|poll/.exec(`${url}`)?.[0] ?? 'stream'
    requests.add(kind)
    const {readable, writable} = new TextEncoderStream()
    const writer = writable.getWriter()
    for (const [seconds, chunk] of Object.entries(kind === 'check' ? check : stream))
      clock.after(Number(seconds) * 1_000, () => void (chunk ? writer.write(chunk) : writer.close()).catch(() => {}))
    return new Response(readable, {headers: {'Content-Type': 'text/event-stream', ...time}})
  }
  const client = createClient({url: 'http://127.0.0.1', clock, fetch, ...options})
  onTestFinished(client.close)
  client.onState(() => {})
  client.subscribe('news', () => {}, {from: 'earliest'})
  for (let step = 0; step < 250; step++) {
    await nextTurn()
    clock.advance(100)
  }
  return [...requests].join(' ')
}

test.each<[string, Timeline, Timeline, string]>([
  ['a stream that works', {0: ready(0) + message(1), 15: ':\n'}, TOGETHER, 'stream'],
  ['a buffer that holds everything', {}, TOGETHER, 'stream check poll'],
  ['a buffer that holds the heartbeat', {0: ready(0)}, TOGETHER, 'stream check poll'],
  ['a buffer that delays a message', {0: ready(0), 15: message(1)}, TOGETHER, 'stream check poll'],
  ['a slow link that delays a message', {0: ready(0), 15: message(1)}, APART, 'stream check'],
  ['responses that are slow to start', {3: ready(0), 18: ':\n'}, TOGETHER, 'stream check'],
  ['a dead node', {}, {}, 'stream check'],
  ['a dead node behind a balancer', {}, APART, 'stream check'],
])('the requests of a client with %s', async (_, stream, check, requests) => {
  expect(await simulate(stream, check)).toBe(requests)
})

test('a client checks nothing if its transport is forced', async () => {
  expect(await simulate({}, TOGETHER, {transport: 'stream'})).toBe('stream')
  expect(await simulate({}, APART, {transport: 'polling'})).toBe('poll')
})

test("a client polls behind a buffer that also hides the node's time", async () => {
  expect(await simulate({}, TOGETHER, {}, {})).toBe('stream check poll')
})
