import {expect, onTestFinished, test} from 'vitest'

import {
  changeTopic,
  createClient,
  createPublisher,
  createTopic,
  getCursor,
  getTopic,
  type Client,
} from '../src/index.js'
import {startNode, until} from './support/cluster.js'

async function connect(url?: string): Promise<Client> {
  const client = createClient({url: url ?? (await startNode('--auto-create')).url})
  onTestFinished(() => client.close())
  return client
}

async function read(client: Client, topic: string): Promise<unknown[]> {
  const values: unknown[] = []
  for await (const {value} of client.subscribe(topic, {from: 'earliest'})) values.push(value)
  return values
}

test('iteration over a topic ends after its final message, now or later', async () => {
  const {url} = await startNode('--auto-create')
  const client = await connect(url)
  await client.publish('answer', 'one')
  const ended: string[] = []
  const all = client.subscribe({match: '**'}, () => {}, {onEnd: (topic) => ended.push(topic)})
  await all.ready
  const reading = read(client, 'answer')
  await client.publish('answer', 'two', {end: true})
  expect(await reading).toEqual(['one', 'two'])
  expect(await read(client, 'answer')).toEqual(['one', 'two'])
  const late = await connect(url)
  // Only a client that has seen the messages can tell that they are older than its call, however recent they are.
  expect(await read(late, 'answer')).toEqual(['one', 'two'])
  for (const subscriber of [late, late]) {
    for await (const message of subscriber.subscribe('answer')) throw new Error(`unexpected: ${message.id}`)
  }
  await expect(client.publish('answer', 'three')).rejects.toMatchObject({code: 'topic-ended'})

  // A subscription to more than this topic goes on.
  await client.publish('other', 'last', {end: true})
  await until('both ends', () => ended.join() === 'answer,other')
})

test('a publisher can end its topic, and is refused later messages', async () => {
  const client = await connect()
  const publisher = createPublisher(client, 'answer')
  const published = ['one', 'two', 'three'].map((value) => publisher.publish(value, {end: value === 'two'}))
  const results = await Promise.allSettled(published)
  expect(results.map(({status}) => status)).toEqual(['fulfilled', 'fulfilled', 'rejected'])
  expect(await read(client, 'answer')).toEqual(['one', 'two'])
})

test('a subscription after the current cursor gets what comes next', async () => {
  const client = await connect()
  await client.publish('orders', 'before')
  const after = await getCursor(client)
  await client.publish('orders', 'next')
  for await (const {value} of client.subscribe('orders', {from: {after}})) {
    expect(value).toBe('next')
    break
  }
})

test('the expiry of a topic can be set and changed', async () => {
  const client = await connect()
  expect(await createTopic(client, 'orders', {}, {expireAfterSeconds: 60})).toMatchObject({expireAfterSeconds: 60})
  await changeTopic(client, 'orders', {}, {expireAfterSeconds: null})
  expect((await getTopic(client, 'orders'))?.expireAfterSeconds).toBeUndefined()
})

test('how a topic ends can be set and changed', async () => {
  const client = await connect()
  const settings = {endAfterSeconds: 600, endPermission: 'manage'} as const
  expect(await createTopic(client, 'answer', {}, settings)).toMatchObject(settings)
  expect((await changeTopic(client, 'answer', {}, {endAfterSeconds: null})).endAfterSeconds).toBeUndefined()
})

test('iteration over a topic that is gone ends, also on a stream that saw it go', async () => {
  const {url} = await startNode('--auto-create')
  const client = await connect(url)
  const deleted: string[] = []
  await client.subscribe(['answer', 'other'], () => {}, {onDeleted: (topic) => deleted.push(topic), ignoreGaps: true})
    .ready
  // Without a key, which would delay the expiry.
  await client.publish('answer', 'piece', {latest: true})
  const headers = {'Content-Type': 'application/json'}
  await client.request({method: 'POST', path: '/topics/answer', headers, body: '{"value": null, "end": true}'})
  await changeTopic(client, 'answer', {}, {expireAfterSeconds: 1})
  await until('the expiry', () => deleted.length)
  for await (const message of client.subscribe('answer')) expect.unreachable(message.id)

  const gaps: unknown[] = []
  const late = (await connect(url)).subscribe('answer', {from: 'earliest', onGap: (gap) => gaps.push(gap)})
  for await (const message of late) expect.unreachable(message.id)
  expect(gaps).toMatchObject([{topics: ['answer']}])
})

test('a subscription can ignore gaps', async () => {
  const client = await connect()
  await createTopic(client, 'cursors', {maxMessages: 1})
  for (const x of [1, 2]) await client.publish('cursors', x, {latest: true})
  const gaps: boolean[] = []
  for (const ignoreGaps of [true, false])
    await client.subscribe('cursors', () => {}, {from: 'earliest', ignoreGaps, onGap: () => gaps.push(ignoreGaps)})
      .ready
  expect(gaps).toEqual([false])
})

test.each([
  [{match: 'answers:*'}, 'before'],
  [{match: 'answers:*'}, 'after'],
  [['answers:1', 'x'], 'before'],
  [['answers:1', 'x'], 'after'],
])('a late subscriber gets onEnd if the client subscribed to %j %s the final message', async (topics, when) => {
  const client = await connect()
  const end = () => client.publish('answers:1', 'last', {end: true})
  if (when === 'after') await end()
  const first = client.subscribe(topics)
  await first.ready
  if (when === 'before') await Promise.all([end(), first[Symbol.asyncIterator]().next()])
  const ended: string[] = []
  const late = client.subscribe('answers:1', {onEnd: (topic) => ended.push(topic)})
  await late.ready
  expect(ended).toEqual(['answers:1'])
  expect(await late[Symbol.asyncIterator]().next()).toMatchObject({done: true})
})

test('a pattern in place of a name is refused with a hint', async () => {
  await expect(read(await connect(), 'orders:*')).rejects.toThrow('Did you mean `match`?')
})

test('a pattern in place of a name is also refused while the client reads that pattern', async () => {
  const client = await connect()
  await client.subscribe({match: 'orders:*'}).ready
  await expect(client.subscribe('orders:*').ready).rejects.toThrow('Did you mean `match`?')
})
