// Publishes to different topics are combined, and yet stay independent.
import {once} from 'node:events'
import {createServer} from 'node:http'
import type {AddressInfo} from 'node:net'

import {expect, onTestFinished, test} from 'vitest'

import {systemClock} from '../src/basics/clock.js'
import {COMBINING_PAUSE_MS_MIN} from '../src/basics/limits.js'
import {createClient, createPublisher, pipe, type Client, type SchemalessOptions} from '../src/index.js'
import {stored} from './support/answers.js'
import {startNode, until} from './support/cluster.js'
import {startFirewall} from './support/firewall.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

type Send = () => Promise<Response>

/** A client that lists the paths of its publishes. Its clock stands still until the test sets `clock.ms`. */
function connect(options: SchemalessOptions, intercept = (_path: string, send: Send) => send()) {
  const posts: string[] = []
  const clock = {...systemClock, ms: 0, now: () => clock.ms}
  const client = createClient({
    answerMs: 100_000,
    clock,
    fetch(url, init) {
      const path = decodeURIComponent(new URL(`${url}`).pathname)
      if (init?.method === 'POST') posts.push(path)
      return intercept(path, () => fetch(url, init))
    },
    ...options,
  })
  onTestFinished(() => client.close())
  return {client, posts, clock}
}

/** Publishes to each topic in one tick, and returns each call's seq or error code. */
function publishTo(client: Client, ...topics: string[]): Promise<unknown[]> {
  const outcomeOf = (topic: string) =>
    client.publish(topic, topic).then(
      ({seq}) => seq,
      ({code}) => code,
    )
  return Promise.all(topics.map(outcomeOf))
}

const valuesOf = async (client: Client, topic: string) => (await stored(client, topic)).map(({value}) => value)

async function* chunks(...values: unknown[]) {
  yield* values
}

test('publishes of one tick are combined, and each topic keeps its order', async () => {
  const {client, posts} = connect({url: (await startNode('--auto-create', '--max-creation-rate', '100000')).url})
  const topics = Array.from({length: 1_500}, (_, n) => `user:${n}`)

  expect(await publishTo(client, ...topics, ...topics)).toEqual([...topics.map(() => 1), ...topics.map(() => 2)])
  expect(posts).toEqual(Array(4).fill('/publishes'))

  await client.publish('user:0', 'alone')
  expect(posts.slice(4)).toEqual(['/topics/user:0'])
})

test.each(['x', 'é', '語', '😀'])('a combined request of %s is filled up to 1,000,000 bytes', async (character) => {
  const sizes: number[] = []
  const {client} = connect({
    url: (await startNode('--auto-create')).url,
    fetch(url, init) {
      if (`${url}`.endsWith('/publishes')) sizes.push(Buffer.byteLength(`${init?.body}`))
      return fetch(url, init)
    },
  })
  const value = character.repeat(20_000 / Buffer.byteLength(character))

  await Promise.all(Array.from({length: 60}, (_, n) => client.publish(`user:${n}`, value)))

  expect(sizes).toHaveLength(2)
  expect(Math.max(...sizes)).toBeGreaterThan(979_000)
  expect(Math.max(...sizes)).toBeLessThanOrEqual(1_000_000)
})

test('a forbidden, hidden, ended or full topic fails only its own call', async () => {
  const node = await startNodeWithAuth()
  await writer(node).publish('room:ended', null, {end: true})
  const body = JSON.stringify({name: 'room:full', retention: {maxBytes: 1}})
  await writer(node).request({method: 'POST', path: '/topics', headers: {'Content-Type': 'application/json'}, body})
  const {client, posts} = connect({url: node.url, token: sign({publish: ['room:*'], subscribe: ['news']})})

  const outcomes = await publishTo(client, 'room:1', 'news', 'secret', 'room:ended', 'room:full', 'room:2')
  expect(outcomes).toEqual([1, 'forbidden', 'topic-not-found', 'topic-ended', 'too-large', 1])

  posts.length = 0
  expect(await publishTo(client, 'room:1', 'room:2')).toEqual([2, 2])
  expect(posts).toEqual(['/publishes'])
})

test('a topic that has to wait leaves the combined request, and has its own retry timeout', async () => {
  const node = await startNodeWithAuth('--max-creation-rate', '1')
  await writer(node).publish('old', 0)
  const {client, posts} = connect({url: node.url, token: sign({publish: ['**']})})
  client.onState(() => {})
  const abort = new AbortController()

  const first = client.publish('first', 1)
  const waiting = client.publish('waiting', 1, {signal: abort.signal})
  const others = [client.publish('impatient', 1, {patienceMs: 0}), client.publish('old', 1)]

  const results = await Promise.allSettled([first, ...others])
  expect(results).toMatchObject([{value: {seq: 1}}, {reason: {status: 429}}, {value: {seq: 2}}])
  expect(await publishTo(client, 'first', 'old')).toEqual([2, 3])
  expect(posts).toEqual(['/publishes', '/publishes'])
  abort.abort('still waiting')
  await expect(waiting).rejects.toBe('still waiting')
})

test('an abort ends only its own call, and the last one ends the request', async () => {
  const node = await startNode('--auto-create')
  const held: {isClosed: boolean}[] = []
  const firewall = await startFirewall(node.url, ({url}, _body, response) => {
    if (url !== '/publishes') return false
    const request = {isClosed: false}
    response.on('close', () => (request.isClosed = true))
    return !!held.push(request)
  })
  const {client, posts} = connect({url: firewall.url})
  const [one, other] = [new AbortController(), new AbortController()]
  const first = client.publish('a', 1, {signal: one.signal})
  const second = client.publish('b', 1, {signal: other.signal})
  await until('the combined request', () => held.length === 1)

  one.abort('first')
  await expect(first).rejects.toBe('first')
  const next = client.publish('a', 2)
  await client.request({path: '/cursor'})
  expect({held, posts}, 'the next message must not overtake').toEqual({
    held: [{isClosed: false}],
    posts: ['/publishes'],
  })

  other.abort('second')
  await expect(second).rejects.toBe('second')
  expect(await next).toMatchObject({seq: 1})
  await until('the end of the request', () => held[0]?.isClosed)
})

test("a publisher's signal ends its wait for a combined request", async () => {
  const firewall = await startFirewall((await startNode('--auto-create')).url, ({url}) => url === '/publishes')
  const {client} = connect({url: firewall.url})
  const abort = new AbortController()
  const calls = ['a', 'b'].map((topic) => createPublisher(client, topic, {signal: abort.signal}).publish(1))
  await until('the combined request', () => firewall.rejections === 1)

  abort.abort('stop')

  expect(await Promise.allSettled(calls)).toMatchObject([{reason: 'stop'}, {reason: 'stop'}])
})

test('after a lost response, each message is stored once', async () => {
  const node = await startNode('--auto-create')
  const {client} = connect({url: node.url}, async (path, send) => {
    const response = await send()
    if (path === '/publishes') throw new TypeError('fetch failed')
    return response
  })

  const acknowledgements = await Promise.all(['a', 'b'].map((topic) => client.publish(topic, 1)))

  expect(acknowledgements).toMatchObject(Array(2).fill({seq: 1, repeated: true}))
})

test.each([200, 403, 404, 502])(
  'a gateway that answers unknown routes with %i is left alone for a while',
  async (status) => {
    const node = await startNodeWithAuth()
    const gateway = await startFirewall(node.url, ({url}) => url === '/publishes' && status)
    let fetches = 0
    const token = () => {
      fetches++
      return sign({publish: ['**'], service: true})
    }
    const {client, clock} = connect({url: gateway.url, token})
    const publishBoth = () => Promise.all(['a', 'b'].map((topic) => client.publish(topic, 1, {patienceMs: 0})))

    const rejections = []
    for (const pauses of [0, 0.9, 1, 2.9, 3]) {
      clock.ms = pauses * COMBINING_PAUSE_MS_MIN
      await publishBoth()
      rejections.push(gateway.rejections)
    }

    expect(rejections).toEqual([1, 1, 2, 2, 3])
    expect(fetches).toBe(1)
  },
)

test.each([[[]], [['lobby']]])(
  'a session check that reads the topic from the URL works, if it also grants %j',
  async (always) => {
    const application = createServer(({headers}, response) => {
      const topic = /\/topics\/([^/?]+)/.exec(`${headers['x-original-uri']}`)?.[1]
      const publish = topic ? [...always, topic] : always
      response.end(JSON.stringify({sub: 'ada', exp: Date.now() / 1_000 + 300, repl: {publish}}))
    })
    await once(application.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => application.close().closeAllConnections())
    const authUrl = `http://127.0.0.1:${(application.address() as AddressInfo).port}`
    const node = await startNode('--auto-create', '--auth-url', authUrl, '--auth-header', 'X-Original-URI')
    const proxy = await startFirewall(node.url, ({headers, url}) => void (headers['x-original-uri'] = url))
    const {client, posts} = connect({url: proxy.url})

    expect(await publishTo(client, 'a', 'b')).toEqual([1, 1])
    expect(await publishTo(client, 'a', 'b')).toEqual([2, 2])
    expect(posts.filter((path) => path === '/publishes')).toHaveLength(1)
  },
)

test('the requests of writers are combined, and one of them still notices another writer', async () => {
  const {client, posts} = connect({url: (await startNode('--auto-create')).url})
  const headers = {'Content-Type': 'application/json'}
  await client.request({method: 'POST', path: '/topics/taken?writerSeq=1', headers, body: '{"value":"theirs"}'})
  posts.length = 0

  const results = await Promise.all(['a', 'taken', 'b'].map((topic) => pipe(client, topic, chunks(1, 2))))

  expect(results).toEqual([{stopped: false}, {stopped: true, reason: 'lost'}, {stopped: false}])
  expect(posts[0]).toBe('/publishes')
  expect(await valuesOf(client, 'a')).toEqual([1, 2, null])
  expect(await valuesOf(client, 'taken')).toEqual(['theirs'])
})

test('a topic that only needs a new token does not pause combining', async () => {
  const node = await startNodeWithAuth()
  const {client, posts} = connect({url: node.url, tokenFor: ({publish}) => sign({publish, service: true})})
  await client.publish('a', 1)

  expect(await publishTo(client, 'a', 'b')).toEqual([2, 1])
  posts.length = 0
  expect(await publishTo(client, 'a', 'b')).toEqual([3, 2])
  expect(posts).toEqual(['/publishes'])
})

test("a wrapper of the client's `request` gets every request of its writers", async () => {
  const {client} = connect({url: (await startNode('--auto-create')).url})
  const wrapper: Client = {
    ...client,
    request: (request) => client.request({...request, path: request.path.replace('/topics/', '/topics/acme:')}),
  }

  await Promise.all(['a', 'b'].map((topic) => pipe(wrapper, topic, chunks(1))))

  expect([await valuesOf(client, 'acme:a'), await valuesOf(client, 'acme:b')]).toEqual(Array(2).fill([1, null]))
})
