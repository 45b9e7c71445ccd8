// Races that the model's search finds only once in thousands of runs. These tests force their order of events.
import {expect, test} from 'vitest'

import {loadLibrary} from './library.js'
import {Page} from './page/page.js'
import {read} from './page/reader.js'
import {Random} from './random.js'
import type {Settings} from './settings.js'
import {FORBIDDEN_TOPIC} from './topics.js'
import {replaceGlobals} from './world/globals.js'
import {World} from './world/world.js'

const library = await loadLibrary()

const SETTINGS: Settings = {
  hasFaults: true,
  latencyMs: 100,
  runtime: 'server',
  hasCorsOnErrors: false,
  connections: Infinity,
  transport: 'stream',
  streamPerSubscription: false,
  hub: 'none',
  token: 'constant',
  tokenSeconds: 3_600,
  messageChars: 4,
  skewMs: 0,
  ending: 'close',
}

async function advanceUntil({clock, journal}: World, event: string): Promise<void> {
  while (!journal.events.has(event) && clock.now() < 60_000) await clock.advance(1)
  expect(journal.events).toContain(event)
}

test('a subscription that has received a part of its tail learns of a restore', async () => {
  const world = new World(SETTINGS, new Random(1))
  const page = new Page(world, library)
  world.publish('chat')
  await world.clock.advance(1_000)

  // A message from after the call makes the tail continue on a stream that starts at a time, not at a cursor.
  read(page, ['chat'], {last: 2})
  world.publish('chat')
  await advanceUntil(world, 'message')
  world.broker.restore(0)
  await world.clock.advance(10_000)

  expect(world.journal.events).toContain('gap (epoch)')
})

test('no timer remains after two polls in a row were asked to move', async () => {
  const world = new World({...SETTINGS, latencyMs: 1, transport: 'polling'}, new Random(1))
  const page = new Page(world, library)
  // The client waits as long as it may before it moves.
  world.deviceClock.random = () => 0.99
  read(page, ['chat'])
  await world.clock.advance(1_000)

  for (let poll = 0; poll < 2; poll++) {
    for (const stream of world.broker.streams) stream.move()
    await world.clock.advance(100)
  }
  page.close()
  await world.clock.advance(0)

  expect([...world.deviceClock.timers]).toEqual([])
})

test.each(['starts', 'joins'])('a subscription that %s a stream after a deletion learns of the next', async (role) => {
  const world = new World(SETTINGS, new Random(1))
  const page = new Page(world, library)
  world.publish('chat')
  await world.clock.advance(10_000)
  world.publish('jobs')
  world.broker.delete('chat')
  world.publish('chat')
  await world.clock.advance(1_000)

  // The stream replays the deletion and the topic's next message, which are both older than the subscription.
  read(page, ['chat', 'jobs'], role === 'starts' ? 'now' : {after: world.broker.log.cursor(1)})
  await advanceUntil(world, 'ready')
  if (role === 'joins') read(page, ['chat'])
  await world.clock.advance(1_000)
  world.network.cut()
  world.broker.delete('chat')
  await world.clock.advance(10_000)

  expect(page.pending()).toBeUndefined()
})

test('a hub asks for no token for a subscription that was rejected', async () => {
  const world = new World({...SETTINGS, hub: 'worker', token: 'tokenFor'}, new Random(1))
  const restoreGlobals = replaceGlobals(world)
  try {
    const page = new Page(world, library)
    for (const topic of ['chat', FORBIDDEN_TOPIC, 'jobs']) {
      read(page, [topic])
      await world.clock.advance(10_000)
    }
  } finally {
    restoreGlobals()
  }

  expect(world.journal.events).toContain('subscription fails (forbidden)')
  expect([...world.journal.violations.keys()]).toEqual([])
})
