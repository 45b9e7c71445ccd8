// A subscription starts when `subscribe` is called.
import {describe, expect, onTestFinished, test} from 'vitest'

import {
  createClient,
  createTopic,
  deleteTopic,
  type Client,
  type SchemalessOptions,
  type SubscribeOptions,
} from '../src/index.js'
import {FakeClock} from './support/clock.js'
import {startNode, until} from './support/cluster.js'
import {frame, MockServer, ready} from './support/mock-server.js'

/** Subscribes, and resolves with all that has arrived before `ready`. */
async function catchUp(client: Client, topic: string, options?: SubscribeOptions): Promise<unknown[]> {
  const seen: unknown[] = []
  await client.subscribe(topic, ({value}) => seen.push(value), {
    onGap: () => seen.push('gap'),
    onDeleted: () => seen.push('deleted'),
    ...options,
  }).ready
  return seen
}

function start(options: SchemalessOptions): Client {
  const client = createClient({answerMs: 60_000, keepAliveMs: 3_600_000, ...options})
  onTestFinished(client.close)
  return client
}

test.each([false, true])(
  'what is published while a stream opens arrives (separate streams: %s)',
  async (isSeparate) => {
    const {url} = await startNode('--auto-create')
    let published: Promise<unknown> | undefined
    const client = start({
      url,
      streamPerSubscription: isSeparate,
      async fetch(input, init) {
        if (`${input}`.includes('/sse')) await published
        return fetch(input, init)
      },
    })
    const check = async (topic: string, options?: SubscribeOptions): Promise<unknown[]> => {
      await client.publish(topic, 'old')
      const seen = catchUp(client, topic, options)
      published = Promise.all([1, 2].map((value) => client.publish(topic, value)))
      return seen
    }
    await createTopic(client, 'deleted')
    await deleteTopic(client, 'deleted')
    expect(await catchUp(start({url}), 'deleted')).toEqual([])
    expect(await check('first')).toEqual([1, 2])
    expect(await check('second')).toEqual([1, 2])
    expect(await check('short-tail', {from: {last: 1}})).toEqual([1, 2])
    expect(await check('long-tail', {from: {last: 3}})).toEqual(['old', 1, 2])
    await createTopic(client, 'small', {maxMessages: 1})
    expect(await check('small')).toEqual(['gap', 2])
  },
)

test('a deletion is reported once, and only to the subscriptions from before it', async () => {
  const {url} = await startNode('--auto-create')
  const client = start({url})
  const subscribe = (): Promise<unknown[]> => catchUp(client, 'doc', {ignoreGaps: true})
  // Each new topic needs a replacement stream, to which the broker repeats the deletion.
  const replaceStream = (topic: string): Promise<unknown> => catchUp(client, topic)
  await catchUp(client, 'first')
  await client.publish('doc', 'old')
  await deleteTopic(client, 'doc')
  const early = await subscribe()
  await replaceStream('second')
  const joined = await subscribe()
  await replaceStream('third')
  expect([early, joined]).toEqual([[], []])

  await client.publish('doc', 'new')
  await until('the message', () => early[0] && joined[0])
  await deleteTopic(client, 'doc')
  await until('the deletion', () => early[1] && joined[1])
  const late = await subscribe()
  await replaceStream('fourth')
  expect([early, joined, late]).toEqual([['new', 'deleted'], ['new', 'deleted'], []])
})

/** A node whose time passes only with the client's clock, although their dates are years apart. */
async function startSimulation(hasTime: boolean) {
  const server = await MockServer.start()
  const clock = new FakeClock()
  const now = (): number => Date.parse('2020-01-01') + clock.now()
  const log: {topic: string; value: string; time: number; position: number}[] = []
  /** What happens while each of the next stream requests is on its way. */
  const delays: (() => unknown)[] = []
  server.onStream = async ({url: {searchParams}, response}) => {
    await delays.shift()?.()
    const after = searchParams.get('after') ?? ''
    const since = after.endsWith('ms') ? now() - parseInt(after) : Date.parse(after)
    const wanted = after.startsWith('aaaaaaaa-')
      ? log.slice(Number(after.slice(9)))
      : after
        ? log.filter(({time}) => time >= since)
        : log.slice(-Number(searchParams.get('tail')))
    response.writeHead(200, {
      'Content-Type': 'text/event-stream',
      ...(hasTime && {'Repl-Time': new Date(now()).toJSON()}),
    })
    for (const {topic, value, time, position} of wanted) {
      if (!searchParams.getAll('topic').includes(topic)) continue
      const gap = {firstAvailable: `aaaaaaaa-${position + 1}`, reason: 'retention', topics: [topic]}
      const message = {id: `aaaaaaaa-${position}`, topic, value, createdAt: new Date(time)}
      response.write(value === 'expired' ? frame(position - 1, gap, 'repl.gap') : frame(position, message))
    }
    response.write(ready(log.length))
  }
  const publish = (topic: string, value: string, waitMs = 0): void => {
    log.push({topic, value, time: now(), position: log.length + 1})
    clock.advance(waitMs)
  }
  return {server, clock, delays, publish, client: start({url: server.url, clock})}
}

describe.each([true, false])('a subscription (the node sends its time: %s)', (hasTime) => {
  test.each([0, 20_000])('gets nothing older and all that is newer, if its request takes %i ms', async (delayMs) => {
    const {client, delays, publish} = await startSimulation(hasTime)
    for (const older of ['old', 'older', 'expired']) {
      publish(older, older, 500)
      delays.push(() => publish(older, 'new', delayMs))
      expect(await catchUp(client, older)).toEqual(['new'])
    }
  })

  test('loses nothing while it waits for another stream to open', async () => {
    const {client, delays, publish} = await startSimulation(hasTime)
    let others: Promise<unknown[]>[] = []
    delays.push(() => {
      publish('first', 'between', 500)
      others = [catchUp(client, 'first'), catchUp(client, 'second')]
      publish('first', 'new')
      publish('second', 'new', 500)
    })
    expect(await catchUp(client, 'first')).toEqual(['between', 'new'])
    expect(await Promise.all(others)).toEqual([['new'], ['new']])
  })
})

test('a tail keeps its length after a burst, and grows only if its stream is slow to open', async () => {
  const {client, delays, publish} = await startSimulation(true)
  for (const value of ['stale', 'latest']) publish('prompt', value)
  expect(await catchUp(client, 'prompt', {from: {last: 1}})).toEqual(['latest'])
  delays.push(() => ['first', 'second'].forEach((value) => publish('slow', value, 500)))
  expect(await catchUp(client, 'slow', {from: {last: 1}})).toEqual(['first', 'second'])
})

test.each([-3_600_000, 3_600_000])(
  'a clock that is set by %i ms while the stream opens changes nothing',
  async (ms) => {
    const {server, client, clock, delays, publish} = await startSimulation(true)
    await catchUp(client, 'first')
    publish('news', 'old', 3_000)
    delays.push(() => {
      publish('news', 'new', 500)
      clock.setDate(clock.date() + ms)
    })
    expect(await catchUp(client, 'news')).toEqual(['new'])
    await until('the first stream to close', () => server.streams[0]?.response.closed)
    expect(server.streams.length).toBe(2)
  },
)

test('a cursor of another epoch gets its gap beside a current one', async () => {
  const client = start({url: (await startNode('--auto-create')).url})
  const {id} = await client.publish('news', 1)
  const seen = ['aaaaaaaa-1', id].map((after) => catchUp(client, 'news', {from: {after}}))
  expect(await Promise.all(seen)).toEqual([['gap', 1], []])
})

test('after the gap of a cluster that was rolled back, the retained and the new messages arrive', async () => {
  const client = start({url: (await startNode('--auto-create')).url})
  const {id} = await client.publish('news', 1)
  const seen = await catchUp(client, 'news', {from: {after: `${id}000`}})
  await client.publish('news', 2)
  await until('both messages', () => seen[2])
  expect(seen).toEqual(['gap', 1, 2])
})
