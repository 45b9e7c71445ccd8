import {expect, onTestFinished, test, vi} from 'vitest'

import {startSlowLink} from '../../../tests/browser/support/slow-link.js'
import {systemClock} from '../src/basics/clock.js'
import {internals} from '../src/client/internals.js'
import {createClient, deleteTopic, history, latest, listTopics, publishAll, refreshToken} from '../src/index.js'
import type {Client, SchemalessOptions, TopicSelection} from '../src/index.js'
import {haveSameGrants} from '../src/latest/grants.js'
import type {Subscriber} from '../src/streams/subscriber.js'
import type {Transport} from '../src/streams/transport.js'
import {Random} from './chaos/random.js'
import {currentTest, leaderOf, startNode, startNodes, until, untilEqual} from './support/cluster.js'
import grants from './support/grants.json' with {type: 'json'}
import {sign, startClient, startNodeWithAuth, writer} from './support/tokens.js'

function connect(url: SchemalessOptions['url'], options: Partial<SchemalessOptions> = {}): Client {
  const client = createClient({url, backoffMaxMs: 200, ...options})
  onTestFinished(() => client.close())
  return client
}

/** Subscribes to the latest values, and records what the application sees. */
function watch(client: Client, topics: TopicSelection) {
  const values: Record<string, unknown> = {}
  const events: string[] = []
  const subscription = client.subscribe(
    topics,
    ({topic, value}) => {
      values[topic] = value
      events.push(`${topic}=${value}`)
    },
    {
      latest: true,
      onDeleted(topic) {
        delete values[topic]
        events.push(`-${topic}`)
      },
      onGap: () => events.push('gap'),
      onError: ({code}) => events.push(code),
    },
  )
  return {values, events, subscription}
}

test('subscriptions start with the newest values, share one stream, and leave the others complete', async () => {
  const node = await startNode('--auto-create')
  const client = connect(node.url)
  for (const value of [1, 2])
    await publishAll(
      client,
      ['a:1', 'b'].map((topic) => ({topic, value})),
    )

  const all: unknown[] = []
  await client.subscribe('a:1', ({value}) => all.push(value), {from: 'earliest', latest: false}).ready
  const first = watch(client, {match: 'a:*'})
  await first.subscription.ready
  const second = watch(client, ['a:1', 'b'])
  await second.subscription.ready
  await untilEqual('two streams', async () => (await node.get('/streams')).streams.length, 2)

  await publishAll(
    client,
    [3, 4].map((value) => ({topic: 'a:1', value})),
  )
  await untilEqual('the first', () => first.events, ['a:1=2', 'a:1=3', 'a:1=4'])
  await untilEqual('the second', () => second.events, ['a:1=2', 'b=2', 'a:1=3', 'a:1=4'])
  await untilEqual('the complete one', () => all, [1, 2, 3, 4])
  expect([client.state.kind, first.subscription.cursor]).toEqual(['live', undefined])
  expect(() => client.subscribe('b', {latest, from: 'now'})).toThrow('latest excludes from')
})

test('a new token adds and removes topics, and a forbidden topic ends only its own subscription', async () => {
  const node = await startNodeWithAuth()
  await publishAll(
    writer(node),
    ['a:1', 'a:2', 'b'].map((topic) => ({topic, value: 1})),
  )
  let readable = ['a:1']
  const client = startClient(node, () => sign({subscribe: readable}))

  const allowed = watch(client, {match: 'a:*'})
  const forbidden = watch(client, 'b')
  await allowed.subscription.ready
  expect([allowed.events, forbidden.events]).toEqual([['a:1=1'], ['forbidden']])

  readable = ['a:2']
  await refreshToken(client)
  await untilEqual('the new permissions', () => allowed.events, ['a:1=1', 'a:2=1', '-a:1'])
})

test('a new token with the same grants for the selection downloads no value again', async () => {
  const node = await startNodeWithAuth()
  const backend = writer(node)
  await backend.publish('unread:1', 0)
  const client = connect(node.url, {tokenFor: ({subscribe}) => sign({subscribe: ['unread:*', ...subscribe]})})
  const [, transport] = internals.get(client.onState) ?? []
  const add = vi.spyOn(transport as Transport, 'add')
  const {values, subscription} = watch(client, {match: 'unread:*'})
  const reset = vi.spyOn(add.mock.lastCall?.[0] as Required<Subscriber>, 'reset')
  await subscription.ready

  await client.subscribe('conversation:1', () => {}).ready
  await refreshToken(client)
  await backend.publish('unread:2', 1)

  await untilEqual('the new value', () => values, {'unread:1': 0, 'unread:2': 1})
  expect(reset).toHaveBeenCalledOnce()
})

// The Python client is tested with the same cases.
test.for(grants.cases)('whether two tokens have the same grants: $name', ({one, other, same}) => {
  const token = (claims: object): string => `header.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.mac`
  const selection = {topics: [], patterns: grants.patterns, presence: [], users: []}
  expect(haveSameGrants(token(one), token(other), selection)).toBe(same)
  expect(haveSameGrants(token(other), token(one), selection)).toBe(same)
})

test('a slow loop skips to the newest value of each topic, and gets none of a deleted topic', async () => {
  const node = await startNode('--auto-create')
  let waitedMs = 0
  const client = connect(node.url, {clock: {...systemClock, now: () => systemClock.now() + waitedMs}})
  let isDeleted = false
  const stream = client.subscribe({match: '*'}, {latest, onDeleted: () => (isDeleted = true)})
  await stream.ready

  await publishAll(
    client,
    ['a', 'b', 'c', 'b', 'a'].map((topic, value) => ({topic, value})),
  )
  await deleteTopic(client, 'c')
  await until('the deletion', () => isDeleted)
  waitedMs = 2_000

  const read: string[] = []
  for await (const {topic, value} of stream) if (read.push(`${topic}=${value}`) === 2) break
  expect(read).toEqual(['a=4', 'b=3'])
})

test('a client that polls gets the newest values and the deletions', async () => {
  const node = await startNode('--auto-create')
  const client = connect(node.url, {transport: 'polling'})
  for (const value of [1, 2]) await client.publish('a', value)
  const {events, subscription} = watch(client, 'a')
  await subscription.ready
  await deleteTopic(client, 'a')
  await untilEqual('the deletion', () => events, ['a=2', '-a'])
})

const SEED = Number(process.env['SEED'] ?? 1)

test(`a slow reader ends up with the values of the broker, through deletions and a killed leader (seed ${SEED})`, async () => {
  const random = new Random(SEED)
  const nodes = await startNodes('--auto-create', '--max-messages', '1')
  const leader = await until('a leader', () => leaderOf(nodes))
  const others = nodes.filter((node) => node !== leader)
  const backend = connect(others.map(({url}) => url))

  // The reader reaches each node only through its slow link, and begins at the leader.
  const links = await Promise.all([leader, ...others].map(({port}) => startSlowLink(currentTest(), port)))
  const urls = links.map(({port}) => `http://127.0.0.1:${port}`)
  const withoutDiscovery: typeof fetch = (url, init) => fetch(`${url}`.replace('/cluster', '/livez'), init)
  let reachable = urls.slice(0, 1)
  const reader = connect(() => reachable, {fetch: withoutDiscovery})
  const {values, events, subscription} = watch(reader, {match: 'c:*'})
  await subscription.ready

  const steps = 60
  const killAt = random.between(20, 40)
  const headers = {padding: 'x'.repeat(300)}
  const anyTopic = (): string => `c:${random.between(1, 60)}`
  let published = 0
  for (let step = 0; step < steps; step++) {
    for (const link of links) link.allow(random.between(0, 8_000))
    await publishAll(
      backend,
      random.some(20, 60, () => ({topic: anyTopic(), value: ++published, headers})),
    )
    if (random.oneIn(2)) await deleteTopic(backend, anyTopic()).catch(({code}) => expect(code).toBe('topic-not-found'))
    if (step === killAt) {
      reachable = urls.slice(1)
      await leader.kill()
    }
  }
  for (const link of links) link.allow(Infinity)

  const stored: Record<string, unknown> = {}
  for await (const {name} of listTopics(backend)) {
    for await (const {value} of history(backend, name)) stored[name] = value
  }
  await untilEqual("the broker's values", () => values, stored)

  const newest = new Map<string, number>()
  const messages = events.filter((event) => !event.startsWith('-')).map((event) => event.split('='))
  for (const [topic = '', value] of messages) {
    expect(Number(value), topic).toBeGreaterThan(newest.get(topic) ?? 0)
    newest.set(topic, Number(value))
  }
  expect(messages.length).toBeLessThan(published)
})
