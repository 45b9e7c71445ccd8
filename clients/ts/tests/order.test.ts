import {describe, expect, test} from 'vitest'

import {createClient, createPublisher, createTopic, history, pipe, refreshToken, type Client} from '../src/index.js'
import {FakeClock} from './support/clock.js'
import {startNode, startNodes, until} from './support/cluster.js'
import {problem} from './support/mock-server.js'
import {sign, startNodeWithAuth} from './support/tokens.js'

const TOO_LARGE = 'x'.repeat(100_000)
const range = (length: number): number[] => Array.from({length}, (_, n) => n)

async function stored(client: Client, topic = 'news'): Promise<unknown[]> {
  const values: unknown[] = []
  for await (const {value} of history(client, topic, {pageSize: 1_000})) values.push(value)
  return values
}

/** A `fetch` that records publishes, and can hold them back or fail them. */
function network() {
  const link = {
    posts: [] as RequestInit[],
    isDown: false,
    held: undefined as Promise<void> | undefined,
    hold(): () => void {
      let release = (): void => {}
      link.held = new Promise((resolve) => (release = resolve))
      return release
    },
    fetch: (async (url, init) => {
      if (init?.method !== 'POST') return fetch(url, init)
      link.posts.push(init)
      await link.held
      if (link.isDown) throw new TypeError('fetch failed')
      return fetch(url, init)
    }) as typeof fetch,
  }
  return link
}

async function connect(clock?: FakeClock) {
  const [{url}, link] = [await startNode('--auto-create'), network()]
  const client = createClient({url, fetch: link.fetch, answerMs: 1e9, ...(clock && {clock})})
  client.onState(() => {})
  return {client, link}
}

describe('publishes that are not awaited', () => {
  test('are stored in order, in batches', async () => {
    const {client, link} = await connect()
    const results = await Promise.all(range(900).map((n) => client.publish('news', n, {end: n === 899})))
    expect(results.map(({seq}) => seq - 1)).toEqual(range(900))
    expect(await stored(client)).toEqual(range(900))
    expect(new Set(link.posts.map(({body}) => body)).size).toBe(3)
  })

  test('are stored in order and once while nodes are killed', async () => {
    const nodes = await startNodes()
    const client = createClient({url: nodes.map(({url}) => url)})
    await createTopic(client, 'news', {maxMessages: 100_000})
    const results: Promise<unknown>[] = []
    for (const node of nodes) {
      for (let n = 0; n < 2_500; n++) results.push(client.publish('news', results.length))
      await node.kill()
      await node.run()
    }
    await Promise.all(results)
    // The node that is asked may lag behind the one that acknowledged.
    const values = await until('all messages', async () => {
      const values = await stored(client)
      return values.length >= results.length ? values : undefined
    })
    expect(values).toEqual(range(results.length))
  })

  test('are refused or repeated one by one', async () => {
    const {client} = await connect()
    const results = await Promise.allSettled([
      client.publish('news', 'a', {key: 'a'}),
      client.publish('news', TOO_LARGE),
      client.publish('news', 'b', {key: 'b'}),
      client.publish('news', 'b', {key: 'b'}),
      client.publish('news', 'other', {key: 'a'}),
      client.publish('news', 'c'),
    ])
    expect(results).toMatchObject([
      {value: {seq: 1}},
      {reason: {code: 'too-large'}},
      {value: {seq: 2, repeated: false}},
      {value: {seq: 2, repeated: true}},
      {reason: {code: 'key-reused'}},
      {value: {seq: 3}},
    ])
  })

  test("don't end a topic with a hole, unless the caller knew of it", async () => {
    const {client} = await connect()
    const results = ['a', TOO_LARGE, 'end'].map((value) => client.publish('news', value, {end: value === 'end'}))
    const refusal = {reason: {code: 'too-large'}}
    expect(await Promise.allSettled(results)).toMatchObject([{value: {seq: 1}}, refusal, refusal])
    await client.publish('news', 'sorry', {end: true})
    expect(await stored(client)).toEqual(['a', 'sorry'])
  })

  test("don't end a topic after a value that is no JSON, but after a later failure", async () => {
    const {client} = await connect()
    const publisher = createPublisher(client, 'news')
    for (const publish of [client.publish.bind(client, 'news'), publisher.publish]) {
      const results = await Promise.allSettled([publish(1n), publish('end', {end: true})])
      expect(results).toMatchObject(Array(2).fill({reason: {name: 'TypeError'}}))
    }
    const abort = new AbortController()
    const results = [{}, {end: true}, {signal: abort.signal}].map((options, n) => client.publish('news', n, options))
    abort.abort()
    expect(await Promise.allSettled(results)).toMatchObject([
      {value: {seq: 1}},
      {value: {seq: 2}},
      {status: 'rejected'},
    ])
  })

  test.each(['"q"', 'заказ 1'])('have the same key %s alone and in a batch', async (key) => {
    const {client} = await connect()
    await Promise.all(range(3).map(() => client.publish('news', 'once', {key})))
    expect(await stored(client)).toEqual(['once'])
  })

  test('fail at once behind a backoff that is longer than their patience', async () => {
    const clock = new FakeClock()
    const refuse = async () => new Response('{"code": "rate-limited"}', {status: 429, headers: {'Retry-After': '4'}})
    const client = createClient({url: 'http://127.0.0.1:1', fetch: refuse, clock, answerMs: 1e9})
    client.onState(() => {})
    void client.publish('news', 'patient')
    await until('the backoff', () => clock.timers.some((ms) => ms >= 4_000 && ms < 1e8))
    await expect(client.publish('news', 'impatient', {patienceMs: 200})).rejects.toMatchObject({status: 429})
  })

  test('have their own signal and patience, and are not sent after those', async () => {
    const {client, link} = await connect()
    link.isDown = true
    const abort = new AbortController()
    const first = client.publish('news', 'first')
    const aborted = client.publish('news', 'aborted', {signal: abort.signal})
    const impatient = client.publish('news', 'impatient', {patienceMs: 0})
    const last = client.publish('news', 'last')
    abort.abort(new Error('enough'))
    const results = await Promise.allSettled([aborted, impatient])
    expect(results).toMatchObject([{reason: {message: 'enough'}}, {reason: {code: 'unreachable'}}])
    link.isDown = false
    await Promise.all([first, last])
    expect(await stored(client)).toEqual(['first', 'last'])
  })

  test("are not sent in the next user's name", async () => {
    const [node, link] = [await startNodeWithAuth(), network()]
    let sub = 'ada'
    const token = (): string => sign({publish: ['news']}, {sub})
    const client = createClient({url: node.url, fetch: link.fetch, answerMs: 1e9, token})
    const release = link.hold()
    const ada = Promise.allSettled([client.publish('news', 'sent'), client.publish('news', 'waiting')])
    await until('the request', () => link.posts.length)
    sub = 'bob'
    await refreshToken(client)
    const bob = client.publish('news', 'bob')
    release()
    expect(await ada).toMatchObject([{value: {seq: 1}}, {reason: {code: 'user-changed'}}])
    expect(await bob).toMatchObject({seq: 2})
  })

  test('nor are those of a publisher, or of pipe', async () => {
    const [node, link] = [await startNodeWithAuth(), network()]
    let sub = 'ada'
    const token = (): string => sign({publish: ['news']}, {sub})
    const client = createClient({url: node.url, fetch: link.fetch, answerMs: 1e9, token})
    const release = link.hold()
    async function* words() {
      yield 'sent'
      await link.held
      yield 'waiting'
    }
    const publisher = createPublisher(client, 'news', {batchMax: 1})
    const ada = Promise.allSettled([
      publisher.publish('sent'),
      publisher.publish('waiting'),
      pipe(client, 'news', words()),
    ])
    await until('the requests', () => link.posts.length === 2)
    sub = 'bob'
    await refreshToken(client)
    release()
    const refusal = {reason: {code: 'user-changed'}}
    expect(await ada).toMatchObject([{status: 'fulfilled'}, refusal, refusal])
    expect(link.posts).toHaveLength(2)
  })

  test('pass a rate limit that is lower than their number', async () => {
    const {url} = await startNode('--auto-create', '--max-publish-rate', '20')
    const client = createClient({url})
    await Promise.all(range(100).map((n) => client.publish('news', n)))
    expect(await stored(client)).toEqual(range(100))
  })

  test.each(['client', 'publisher'])('of a %s wait out a debt that outlasts idempotency keys', async (kind) => {
    const [{url}, clock] = [await startNode('--auto-create'), new FakeClock()]
    let refusals = 2
    const limited: typeof fetch = async (url, init) =>
      init?.method === 'POST' && refusals-- > 0
        ? Response.json(problem({code: 'publish-rate'}), {status: 429, headers: {'Retry-After': '1000'}})
        : fetch(url, init)
    const client = createClient({url, fetch: limited, clock, answerMs: 1e9})
    client.onState(() => {})
    const publisher = createPublisher(client, 'news')
    const results = []
    for (const n of range(2)) {
      results.push(kind === 'client' ? client.publish('news', n) : publisher.publish(n))
      await until('the wait', () => clock.timers.includes(1e6))
      clock.advance(1e6)
    }
    await Promise.all(results)
    expect(await stored(client)).toEqual(range(2))
  })
})

describe('a latest value', () => {
  test('replaces the waiting one of its type, and has no key', async () => {
    // No time passes, so no value goes stale.
    const {client, link} = await connect(new FakeClock())
    const release = link.hold()
    const first = client.publish('news', 1, {latest: true})
    await until('the request', () => link.posts.length)
    const results = Promise.all([
      first,
      client.publish('news', 2, {latest: true}),
      client.publish('news', 'typing', {latest: true, type: 'typing'}),
      client.publish('news', 3, {latest: true}),
    ])
    release()
    expect((await results).map(({seq}) => seq)).toEqual([1, 3, 2, 3])
    expect(await stored(client)).toEqual([1, 'typing', 3])
    expect(JSON.stringify(link.posts)).not.toMatch(/key/i)
  })

  test('is the only one that is sent after an outage, unless it is stale', async () => {
    const clock = new FakeClock()
    const {client, link} = await connect(clock)
    const settle = async (result: Promise<unknown>): Promise<unknown> => {
      let outcome: unknown
      void Promise.allSettled([result]).then(([settled]) => (outcome = settled))
      await until('a result', () => {
        clock.advance(250)
        return outcome
      })
      return outcome
    }
    link.isDown = true
    expect(await settle(client.publish('news', 'stale', {latest: true}))).toMatchObject({status: 'rejected'})

    const patient = {latest: true, patienceMs: 1e9}
    const attempts = link.posts.length
    const replaced = client.publish('news', 'replaced', patient)
    await until('a long outage', () => {
      clock.advance(500)
      return link.posts.length > attempts + 10
    })
    expect(Math.max(0, ...clock.timers.filter((ms) => ms < 1e8))).toBeLessThanOrEqual(500)
    const newest = client.publish('news', 'newest', patient)
    link.isDown = false
    expect(await settle(Promise.all([replaced, newest]))).toMatchObject({value: [{seq: 1}, {seq: 1}]})
    expect(await stored(client)).toEqual(['newest'])
  })

  test('is not sent after it has gone stale behind a slow request', async () => {
    const clock = new FakeClock()
    const {client, link} = await connect(clock)
    const release = link.hold()
    const results = Promise.allSettled([
      client.publish('news', 'slow'),
      client.publish('news', 'stale', {latest: true}),
    ])
    await until('the request', () => link.posts.length)
    clock.advance(5_000)
    release()
    expect(await results).toMatchObject([{value: {seq: 1}}, {reason: {code: 'timeout'}}])
  })

  test.each([{key: 'a'}, {end: true}])('is refused with %j', async (option) => {
    const client = createClient({url: []})
    await expect(client.publish('news', 1, {latest: true, ...option})).rejects.toThrow('latest excludes key and end')
  })
})
