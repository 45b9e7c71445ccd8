// The client's invariants of docs/guarantees.md, with a real node that is 80 ms away.
import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {systemClock} from '../src/basics/clock.js'
import {createClient, history, refreshToken, type SchemalessOptions} from '../src/index.js'
import {collect, values} from './support/client.js'
import {FakeClock} from './support/clock.js'
import {until, untilEqual} from './support/cluster.js'
import {startLink} from './support/link.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

/** A page whose token allows the topics in `granted`. `page.before` runs ahead of each request, and may fail it. */
async function start(granted: string[], options: Partial<SchemalessOptions> = {}) {
  const node = await startNodeWithAuth()
  const page = {streams: [] as string[], before: (_url: string, _init?: RequestInit): unknown => undefined}
  const token = vi.fn((): string | Promise<string> => sign({subscribe: granted, publish: granted}))
  const client = createClient({
    url: await startLink(node.url),
    token,
    async fetch(url, init) {
      const topics = new URL(`${url}`).searchParams.getAll('topic')
      if (topics[0]) page.streams.push(topics.join())
      await page.before(`${url}`, init)
      return fetch(url, init)
    },
    ...options,
  })
  client.onState(() => {})
  onTestFinished(client.close)
  return {client, page, token, backend: writer(node)}
}

test('a new subscription skips what the client has delivered, unless it asks for history', async () => {
  const clock = new FakeClock()
  const {client, page, backend} = await start(['jobs'], {clock})
  // After a slow response, timestamps can't tell whether a recent message is older than the call.
  page.before = (url) => url.includes('/sse') && clock.advance(900)
  await backend.publish('jobs', 0)
  await history(client, 'jobs').next()
  for (const job of [1, 2, 3]) {
    const jobs = client.subscribe('jobs')
    await jobs.ready
    await backend.publish('jobs', job)
    expect(await jobs[Symbol.asyncIterator]().next()).toMatchObject({value: {value: job}})
    jobs.unsubscribe()
  }

  const tail: unknown[] = []
  await client.subscribe('jobs', ({value}) => tail.push(value), {from: {last: 2}}).ready
  expect(tail).toEqual([2, 3])
})

test('a first response that takes three seconds is used', async () => {
  const clock = new FakeClock()
  const {client, page} = await start(['news'], {clock, transport: 'stream'})
  page.before = (url) => url.includes('/sse') && clock.advance(3_000)
  await client.subscribe('news').ready
  expect(page.streams).toEqual(['news'])
})

describe('a 403', () => {
  test('ends no subscription that is newer than the token', async () => {
    const granted = ['user']
    const {client, token} = await start(granted)
    const enter = (room: string): Promise<void> => {
      granted.push(room)
      return client.subscribe(room).ready
    }
    await client.subscribe('user').ready

    let second: Promise<void> | undefined
    token.mockImplementationOnce(() => {
      const signed = sign({subscribe: granted})
      second = enter('room:2')
      return new Promise((resolve) => setImmediate(resolve, signed))
    })
    await enter('room:1')
    await expect(second).resolves.toBeUndefined()
  })

  test('ends no subscription because earlier tokens have not helped', async () => {
    const granted = ['user']
    // The useless tokens never stop counting.
    const {client} = await start(granted, {clock: {...systemClock, now: () => 0}})
    await client.subscribe('user').ready
    for (const topic of 'abcd') await expect(client.subscribe(topic).ready).rejects.toMatchObject({code: 'forbidden'})
    granted.push('room')
    await client.subscribe('room').ready
  })

  test('for a room that was closed meanwhile ends nothing', async () => {
    const granted = ['user', 'room']
    const {client, page, token, backend} = await start(granted)
    const notifications = collect(client, 'user')
    const room = client.subscribe('room')
    await room.ready

    granted.pop()
    page.before = () => token.mock.calls.length === 3 && room.unsubscribe()
    await refreshToken(client)
    await backend.publish('user', 1)
    await until('a result', () => notifications.error ?? notifications.messages[0])
    expect([values(notifications), notifications.error]).toEqual([[1], undefined])
  })
})

describe('a rate limit whose response the browser hides', () => {
  /** Fails the first twelve requests for this path, as a browser does. */
  async function startLimited(path: string) {
    const started = await start(['*'], {backoffMaxMs: 1})
    vi.stubGlobal('location', {origin: 'http://localhost'})
    onTestFinished(() => void vi.unstubAllGlobals())
    let rejections = 0
    started.page.before = (url) => {
      if (url.includes(path) && rejections++ < 12) throw new TypeError('Failed to fetch')
    }
    return started
  }

  test('splits no stream', async () => {
    const {client, page} = await startLimited('/sse')
    await Promise.all(['a', 'b', 'c'].map((topic) => client.subscribe(topic).ready))
    expect(new Set(page.streams)).toEqual(new Set(['a,b,c']))
  })

  test('fails no publish', async () => {
    const {client} = await startLimited('/topics/')
    expect(await client.publish('news', 1)).toMatchObject({seq: 1})
  })
})

test('two streams that hold the last connections make room for a publish', async () => {
  const {client, page, backend} = await start(['*'])
  const streams: AbortSignal[] = []
  page.before = async (url, init) => {
    await until('a connection', () => streams.filter(({aborted}) => !aborted).length < 2)
    if (url.includes('/sse') && init?.signal) streams.push(init.signal)
  }
  await client.subscribe('first').ready
  const seen: unknown[] = []
  await client.subscribe('second', ({value}) => seen.push(value), {from: 'earliest'}).ready
  await backend.publish('second', 1)
  await client.publish('second', 2)
  await untilEqual('both messages', () => seen, [1, 2])
})

test('a merge that is slow, and then rejected for its size, ends no subscription', async () => {
  const {client, page, backend} = await start(['*'])
  const topicsOf = (prefix: string): string[] => Array.from({length: 150}, (_, n) => `${prefix}${n}`)
  let merges = 0
  page.before = (url) => {
    const isMerge = url.includes('topic=a0') && url.includes('topic=b0')
    return isMerge && ++merges === 1 && new Promise(() => {})
  }

  const seen: unknown[] = []
  const onError = (error: Error): unknown => seen.push(error)
  await client.subscribe(topicsOf('a')).ready
  client.subscribe(topicsOf('b'), ({value}) => seen.push(value), {from: 'earliest', onError})
  await until('another merge', () => merges > 1)
  await backend.publish('b0', 1)
  await until('a result', () => seen[0])
  expect(seen).toEqual([1])
})

test('closing the client during refreshToken leaves no timer', async () => {
  const clock = new FakeClock()
  const {client, token} = await start(['news'], {clock})
  await client.subscribe('news').ready
  token.mockReturnValue(new Promise(() => {}))
  const refreshed = refreshToken(client)
  client.close()
  await untilEqual('no timer', () => clock.timers, [])
  await refreshed
})
