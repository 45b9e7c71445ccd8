// A `for await` loop that doesn't take its messages, with the real limits. The model has more scenarios.
import {expect, onTestFinished, test} from 'vitest'

import {EXCESS_CHARS_MAX, UNREAD_MAX} from '../src/basics/limits.js'
import {contextOf} from '../src/client/internals.js'
import {createClient, createTopic, publishAll} from '../src/index.js'
import type {Client, Message, MessageStream, SchemalessOptions} from '../src/index.js'
import {collect, values} from './support/client.js'
import {startNode, until, untilEqual} from './support/cluster.js'
import {Simulation} from './support/simulation.js'

const PADDING = 'x'.repeat(2_000)

/** How many padded messages a loop may have unread. */
const QUEUED_MAX = UNREAD_MAX + EXCESS_CHARS_MAX / PADDING.length

/** Enough padded messages to suspend a subscription twice. */
const JOBS = 2 * QUEUED_MAX

function connect(options: SchemalessOptions): Client {
  const client = createClient(options)
  onTestFinished(client.close)
  return client
}

function range(count: number): number[] {
  return Array.from({length: count}, (_, index) => index + 1)
}

/** The `seq` of the next messages. */
async function take(loop: MessageStream, count: number): Promise<number[]> {
  const iterator = loop[Symbol.asyncIterator]()
  const taken: number[] = []
  while (taken.length < count) taken.push(((await iterator.next()).value as Message).seq)
  return taken
}

/** Publishes at a pace that the link keeps up with. */
async function publishSteadily(world: Simulation, topic: string, count: number, value = PADDING): Promise<void> {
  for (const number of range(count)) {
    world.broker.publish(topic, {value})
    if (number % 100 === 0) await world.clock.advance(200)
  }
  await world.clock.advance(2_000)
}

test('a stalled loop holds up no other subscription, keeps its user present, and gets every message', async () => {
  const node = await startNode('--auto-create', '--presence-grace', '2s')
  const backend = connect({url: node.url})
  await createTopic(backend, 'jobs', {maxMessages: JOBS + 1, maxBytes: 100_000_000}, {presence: true})
  const leaves: string[] = []
  const members = backend.presence('jobs', {onLeave: ({id}) => leaves.push(id)})

  const client = connect({url: node.url, as: 'ada'})
  const replies = collect(client, 'replies')
  const jobs = client.subscribe('jobs')
  await jobs.ready
  await until('the member', () => members.members.has('ada'))

  const batch = range(200).map(() => ({topic: 'jobs', value: PADDING}))
  for (let published = 0; published < JOBS; published += batch.length) await publishAll(backend, batch)
  await backend.publish('replies', 'done')
  await untilEqual('the reply', () => values(replies), ['done'])

  // Bob leaves after Ada's loop has stalled, so her grace period would have ended before his.
  const bob = connect({url: node.url, as: 'bob'})
  bob.subscribe('jobs', () => {})
  await until('another member', () => members.members.has('bob'))
  bob.close()
  await untilEqual('the leaves', () => leaves, ['bob'])

  await backend.publish('jobs', 'last', {end: true})
  const all: number[] = []
  for await (const {seq} of jobs) all.push(seq)
  expect(all).toEqual(range(JOBS + 1))
})

test('a loop that stalls in its history gets only what it has asked for, and keeps its user present', async () => {
  const node = await startNode('--auto-create')
  const backend = connect({url: node.url})
  const topics = range(JOBS).map((number) => `device:${number}`)
  for (let first = 0; first < JOBS; first += 200) {
    const batch = topics.slice(first, first + 200).map((topic) => ({topic, value: PADDING}))
    await publishAll(backend, batch)
  }
  // A stream that resumed from a cursor among the devices would send both of these.
  await backend.publish('room', 'older')
  await backend.publish('room', 'newest')

  const client = connect({url: node.url, as: 'ada'})
  const replies = collect(client, 'replies')
  const loop = client.subscribe({topics: 'room', match: 'device:*'}, {from: {last: 1}})
  await until('a stream that keeps the user present', async () => {
    const {streams} = (await (await fetch(`${node.url}/streams`)).json()) as {streams: {topics: string[]}[]}
    return streams.filter((stream) => stream.topics.includes('room')).length > 1
  })
  await backend.publish('replies', 'done')
  await untilEqual('the reply', () => values(replies), ['done'])

  expect(await take(loop, JOBS + 1)).toEqual([...topics.map(() => 1), 2])
})

test('a loop beside another subscription gets a whole burst that its topic does not retain', async () => {
  const world = new Simulation()
  const client = world.connect()
  const other = collect(client, 'few')
  const loop = client.subscribe('few')
  await world.measure(loop.ready)

  await publishSteadily(world, 'few', 3 * UNREAD_MAX, 'short')

  expect(other.messages).toHaveLength(3 * UNREAD_MAX)
  expect(await take(loop, 3 * UNREAD_MAX)).toEqual(range(3 * UNREAD_MAX))
  expect(world.streams).toHaveLength(1)
})

test('a stalled loop holds a bounded number of messages, and learns that the others have expired', async () => {
  const world = new Simulation()
  const client = world.connect()
  const other = collect(client, 'few')
  const loop = client.subscribe('few')
  await world.measure(loop.ready)
  await publishSteadily(world, 'few', JOBS)
  expect(other.messages).toHaveLength(JOBS)

  const taken: number[] = []
  const run = async (): Promise<void> => {
    for await (const {seq} of loop) taken.push(seq)
  }
  await expect(world.measure(run())).rejects.toMatchObject({code: 'gap'})
  expect(taken).toEqual(range(taken.length))
  expect(taken.length).toBeLessThanOrEqual(QUEUED_MAX)
})

test('a subscription gets only new messages if it comes while a loop has paused its stream', async () => {
  const world = new Simulation()
  const client = world.connect({token: world.sign(['*'], '')})
  const loop = client.subscribe('jobs')
  await world.measure(loop.ready)
  await publishSteadily(world, 'jobs', JOBS)
  expect(contextOf(client)?.states.newest?.id).toBe(world.broker.log.cursor(UNREAD_MAX))

  const late = collect(client, 'jobs')
  world.broker.publish('jobs', {value: 'new'})
  await world.clock.advance(2_000)
  expect(values(late)).toEqual(['new'])

  const taken = take(loop, JOBS + 1)
  await world.measure(taken)
  expect(await taken).toEqual(range(JOBS + 1))
})

test('the only loop of a user who polls keeps them present', async () => {
  const world = new Simulation()
  await world.measure(world.connect({transport: 'polling'}).subscribe('jobs').ready)

  await publishSteadily(world, 'jobs', JOBS)
  await world.clock.advance(60_000)

  expect(world.broker.msWithoutStream('jobs')).toBeLessThan(1_000)
})

test('a loop that is left while it is suspended leaves no stream', async () => {
  const world = new Simulation()
  const client = world.connect()
  const loop = client.subscribe('jobs')
  await world.measure(loop.ready)
  await publishSteadily(world, 'jobs', JOBS)

  loop.unsubscribe()
  await world.clock.advance(2_000)

  expect([world.broker.streams.size, client.state.kind]).toEqual([0, 'idle'])
})
