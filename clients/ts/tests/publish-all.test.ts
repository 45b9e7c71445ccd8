import {describe, expect, onTestFinished, test} from 'vitest'

import {
  createClient,
  createPublisher,
  createTopic,
  history,
  listTopics,
  publishAll,
  refreshToken,
  type Client,
  type Message,
  type SchemalessOptions,
} from '../src/index.js'
import {leaderOf, startNode, startNodes, until} from './support/cluster.js'

function startClient(options: SchemalessOptions): Client {
  const client = createClient(options)
  onTestFinished(() => client.close())
  return client
}

async function stored(client: Client, topic: string): Promise<Message[]> {
  const messages: Message[] = []
  for await (const message of history(client, topic)) messages.push(message)
  return messages
}

const position = ({id}: {id: string}): number => Number(id.split('-')[1])

test('messages reach their topics with all their members, once for each key', async () => {
  const client = startClient({url: (await startNode('--auto-create')).url})
  const last = {topic: 'b', value: {text: 'é\n'}, type: 'note', headers: {a: 'b'}, end: true}
  const messages = [
    {topic: 'a', value: 1, key: 'first'},
    {...last, key: 'first'},
    {topic: 'a', value: undefined, key: 'second'},
  ]
  const acknowledgements = await publishAll(client, messages)
  expect(acknowledgements).toMatchObject([
    {topic: 'a', seq: 1, repeated: false},
    {topic: 'b', seq: 1, repeated: false},
    {topic: 'a', seq: 2, repeated: false},
  ])
  expect(await publishAll(client, messages)).toEqual(acknowledgements.map((each) => ({...each, repeated: true})))
  expect(await stored(client, 'a')).toMatchObject([{value: 1}, {value: null}])
  expect(await stored(client, 'b')).toMatchObject([{...last, id: acknowledgements[1]?.id}])
  expect(await publishAll(client, [])).toEqual([])
})

test('a refusal names the line and its topic, and nothing is stored', async () => {
  const client = startClient({url: (await startNode()).url})
  await createTopic(client, 'a')
  const messages = ['a', 'missing', 'a'].map((topic) => ({topic, value: 1}))
  await expect(publishAll(client, messages)).rejects.toMatchObject({
    name: 'RefusedError',
    code: 'topic-not-found',
    problem: {line: 2, topic: 'missing'},
  })
  expect(await stored(client, 'a')).toEqual([])
})

test('up to the limits all is stored, and beyond them nothing', async () => {
  const client = startClient({url: (await startNode('--auto-create')).url})
  const many = (length: number, value: unknown) => Array.from({length}, () => ({topic: 'a', value}))
  await expect(publishAll(client, many(1_001, 1))).rejects.toThrow('at most 1000 messages, not 1001')
  await expect(publishAll(client, many(100, 'é'.repeat(21_000)))).rejects.toThrow('at most 4194304 bytes')
  expect((await listTopics(client).next()).done).toBe(true)
  expect(await publishAll(client, many(1_000, 1))).toHaveLength(1_000)
})

test('a wrong path in the URL is reported as an unknown route', async () => {
  const client = startClient({url: `${(await startNode()).url}/wrong`})
  await expect(publishAll(client, [{topic: 'a', value: 1}])).rejects.toMatchObject({code: 'route-not-found'})
})

test('every call is stored whole and once, though the leader dies with its response', async () => {
  const nodes = await startNodes('--auto-create')
  const leader = await until('a leader', () => leaderOf(nodes))
  const topics = ['a', 'b', 'c']
  const queries: string[] = []
  let responses = 0
  const client = startClient({
    url: nodes.map(({url}) => url),
    async fetch(url, init) {
      const response = await fetch(url, init)
      const {pathname, search} = new URL(url as string)
      if (pathname !== '/messages') return response
      queries.push(search)
      if (!response.ok || ++responses !== 5) return response
      await leader.kill()
      throw new TypeError('the response is lost')
    },
  })
  const write = async (writer: number) => {
    const calls = []
    for (let n = 0; n < 10; n++) {
      const messages = topics.map((topic) => ({topic, value: `${writer} ${n}`}))
      calls.push(await publishAll(client, messages))
    }
    return calls
  }
  const calls = (await Promise.all([0, 1, 2, 3].map(write))).flat()

  expect(calls.some((call) => call.every(({repeated}) => repeated))).toBe(true)
  expect(queries).toContainEqual(expect.stringMatching(/^\?ageMs=\d+$/))
  for (const call of calls) expect(call.map((each) => position(each) - position(call[0] ?? each))).toEqual([0, 1, 2])
  for (const [n, topic] of topics.entries()) {
    // Each read may go to another node, which may lag behind.
    const messages = await until(`all of ${topic}`, async () => {
      const messages = await stored(client, topic)
      return messages.length >= calls.length ? messages : undefined
    })
    expect(messages.map(({id}) => id).sort()).toEqual(calls.map((call) => call[n]?.id).sort())
  }
})

describe('while a publish is being retried', () => {
  /** The client's first publish, to `a`, fails until `recover` is called. */
  async function startStuck() {
    const {url} = await startNode('--auto-create')
    let isStuck = true
    const client = startClient({
      url,
      backoffMaxMs: 20,
      fetch: (url, init) =>
        isStuck && `${init?.body}`.includes('stuck') ? Promise.reject(new Error('reset')) : fetch(url, init),
    })
    client.onState(() => {})
    const stuck = publishAll(client, [{topic: 'a', value: 'stuck'}])
    return {client, stuck, recover: () => (isStuck = false)}
  }

  test('later calls of any kind wait if they share a topic with it, and only then', async () => {
    const {client, recover} = await startStuck()
    const publisher = createPublisher(client, 'a')
    const calls = [
      client.publish('a', 1),
      publishAll(client, [
        {topic: 'b', value: 2},
        {topic: 'a', value: 2},
      ]),
      client.publish('b', 3),
      client.publish('a', 3),
      publisher.publish(4),
      publishAll(client, [{topic: 'a', value: 5}]),
    ]
    await publishAll(client, [{topic: 'c', value: 0}])

    recover()
    await Promise.all(calls)
    expect((await stored(client, 'a')).map(({value}) => value)).toEqual(['stuck', 1, 2, 3, 4, 5])
    expect((await stored(client, 'b')).map(({value}) => value)).toEqual([2, 3])
  })

  test('a waiting call ends at its signal or retry timeout, and lets no other overtake', async () => {
    const {client, recover} = await startStuck()
    const signal = AbortSignal.timeout(1)
    const results = await Promise.allSettled([
      publishAll(client, [{topic: 'a', value: 1}], {signal}),
      publishAll(client, [{topic: 'a', value: 2}], {patienceMs: 1}),
      client.publish('a', 3, {patienceMs: 1}),
      createPublisher(client, 'a', {signal}).publish(4),
    ])
    const aborted = {reason: {name: 'TimeoutError'}}
    const late = {reason: {code: 'timeout'}}
    expect(results).toMatchObject([aborted, late, late, aborted])

    const last = client.publish('a', 5)
    recover()
    expect(await last).toMatchObject({seq: 2})
  })

  test('a waiting call is not sent as the next user', async () => {
    const {client, stuck, recover} = await startStuck()
    const calls = Promise.allSettled([stuck, publishAll(client, [{topic: 'a', value: 1}]), client.publish('a', 2)])
    await refreshToken(client)
    recover()
    expect(await calls).toMatchObject(Array(3).fill({reason: {code: 'user-changed'}}))
  })
})
