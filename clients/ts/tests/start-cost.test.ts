// What new subscriptions cost in requests, time and unwanted history.
import {expect, test} from 'vitest'

import type {Client, StartPosition} from '../src/index.js'
import {ROUND_TRIP_MS, Simulation} from './support/simulation.js'

const JOBS = Array.from({length: 60}, (_, n) => `job:${n}`)

function read(client: Client, topic: string, from: StartPosition) {
  const seen: (number | string)[] = []
  const {ready} = client.subscribe(topic, ({seq}) => seen.push(seq), {
    from,
    onGap: () => seen.push('gap'),
    onDeleted: () => seen.push('deleted'),
  })
  return {seen, ready}
}

/** Expects consecutive messages, which include the one with this sequence number. */
function expectUnbroken(seen: readonly unknown[], seq: number): void {
  expect(seen).toContain(seq)
  expect(seen).toEqual(seen.map((_, n) => Number(seen[0]) + n))
}

test.each(['last', 'since'])('sixty rows that start one by one with `%s` need few requests', async (kind) => {
  const world = new Simulation()
  const client = world.connect()
  let seq = 0
  world.repeat(250, () => {
    seq++
    for (const topic of JOBS) world.publish(topic)
  })

  const rows = []
  for (const topic of JOBS) {
    await world.clock.advance(10)
    const from = kind === 'last' ? {last: 1} : {since: new Date(world.clock.date())}
    rows.push({...read(client, topic, from), nextSeq: seq + 1})
  }
  expect(await world.measure(Promise.all(rows.map(({ready}) => ready)))).toBeLessThan(8 * ROUND_TRIP_MS)

  await world.clock.advance(1_000)
  expect(world.streams.length).toBeLessThan(25)
  for (const {seen, nextSeq} of rows) expectUnbroken(seen, nextSeq)
})

test('subscriptions that share a stream get nothing from before their own time', async () => {
  const world = new Simulation()
  const before = {since: new Date(world.clock.date())}
  for (const topic of ['chat', 'few']) world.publish(topic)
  await world.clock.advance(1)
  const after = {since: new Date(world.clock.date())}
  // The topic `few` keeps two messages.
  for (const topic of ['chat', 'few', 'few']) world.publish(topic)

  const client = world.connect()
  const readers = [read(client, 'few', before), ...['chat', 'few'].map((topic) => read(client, topic, after))]
  await world.clock.advance(2_000)
  expect(readers.map(({seen}) => seen)).toEqual([['gap', 2, 3], [2], [2, 3]])
})

test('a subscription whose first response takes 3 s gets no gap for what was lost before its call', async () => {
  const world = new Simulation()
  world.network.delayMs = () => 1_500
  world.publish('none')
  await world.clock.advance(3_200)

  const {seen, ready} = read(world.connect(), 'none', 'now')
  await world.measure(ready)
  expect(seen).toEqual([])
})

test.each<[string, StartPosition, boolean]>([
  ['as the first', 'now', false],
  ['beside a quiet one', 'now', true],
  ['with a tail, beside a quiet one', {last: 1}, true],
])('a subscription to a busy topic reads little of its past: %s', async (_, from, hasQuietTopic) => {
  const world = new Simulation()
  let bytes = 0
  const client = world.connect({
    async fetch(url, init) {
      const response = await world.network.fetch(url, init)
      const reader = (response.body as ReadableStream<Uint8Array>).getReader()
      let rest: Uint8Array | undefined
      // The link carries a packet per millisecond.
      const pull = async (controller: ReadableStreamDefaultController): Promise<void> => {
        if (!rest?.length) rest = (await reader.read()).value
        if (!rest) return controller.close()
        await world.clock.wait(1)
        const packet = rest.subarray(0, 1_400)
        rest = rest.subarray(packet.length)
        bytes += packet.length
        controller.enqueue(packet)
      }
      return {...response, body: new ReadableStream({pull})}
    },
  })
  const quiet = hasQuietTopic ? read(client, 'chat', 'now') : undefined
  let seq = 0
  world.repeat(10, () => ({seq} = world.broker.publish('prices', {value: 'x'.repeat(870)})))
  await world.clock.advance(10_000)

  const nextSeq = seq + 1
  const {seen} = read(client, 'prices', from)
  await world.clock.advance(2_000)
  world.publish('chat')
  await world.clock.advance(ROUND_TRIP_MS)

  // About 220 kB were published after the call, and 1,000 kB before it.
  expect(bytes).toBeLessThan(400_000)
  expectUnbroken(seen, nextSeq)
  expect(world.broker.streams.size).toBe(1)
  if (quiet) expect(quiet.seen).toEqual([1])
})
