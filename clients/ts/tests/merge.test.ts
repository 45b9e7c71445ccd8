// A merged stream resumes from the oldest cursor of its subscriptions, so its gaps don't concern all of them.
import {expect, onTestFinished, test} from 'vitest'

import {createClient, getCursor, publishAll, type Client} from '../src/index.js'
import {setPolicy} from '../src/server/index.js'
import {startNode} from './support/cluster.js'
import {Simulation} from './support/simulation.js'

/** The number of topics in each gap that a subscription gets while it resumes. */
async function gapSizes(client: Client, match: string, after: string): Promise<number[]> {
  const sizes: number[] = []
  await client.subscribe({match}, () => {}, {from: {after}, onGap: ({topics}) => sizes.push(topics.length)}).ready
  return sizes
}

test.each([
  {maxMessages: 0, topics: 1, expected: [1]},
  {maxMessages: 1, topics: 1, expected: [1]},
  {maxMessages: 1, topics: 150, expected: [100, 0]},
])('only those who missed a message get a gap: $topics topics keep $maxMessages', async (scenario) => {
  const {maxMessages, topics, expected} = scenario
  const client = createClient({url: (await startNode('--auto-create')).url})
  onTestFinished(client.close)
  await setPolicy(client, 'job:*', {retention: {maxMessages}})
  const updates = Array.from({length: topics}, (_, n) => ({topic: `job:${n}`, value: n}))

  const beforeLoss = await getCursor(client)
  await publishAll(client, updates)
  const afterLoss = await getCursor(client)
  if (maxMessages > 0) await publishAll(client, updates)

  const gaps = await Promise.all([
    gapSizes(client, 'job:*', beforeLoss),
    gapSizes(client, 'job:*', afterLoss),
    gapSizes(client, 'news:*', beforeLoss),
  ])
  expect(gaps).toEqual([expected, [], []])
})

test('a busy topic that keeps nothing has no gap when its stream is replaced or merged', async () => {
  const world = new Simulation()
  const client = world.connect()
  const seen: (number | string)[] = []
  await world.measure(client.subscribe('none', ({seq}) => seen.push(seq), {onGap: () => seen.push('gap')}).ready)
  world.repeat(70, () => world.publish('none'))

  await world.measure(client.subscribe('chat').ready)
  await world.measure(client.subscribe('jobs', {from: 'earliest'}).ready)
  await world.clock.advance(1_000)

  expect(world.broker.streams.size).toBe(1)
  expect(seen.length).toBeGreaterThan(15)
  expect(seen).toEqual(seen.map((_, n) => n + 1))
})
