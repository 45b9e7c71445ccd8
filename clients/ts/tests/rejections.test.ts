// A failure affects only what failed.
import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {
  createClient,
  createPublisher,
  createTopic,
  getCursor,
  history,
  pipe,
  publishAll,
  type Client,
  type Message,
  type SchemalessOptions,
} from '../src/index.js'
import {noBrowser, openScript} from './support/chromium.js'
import {collect, values} from './support/client.js'
import {FakeClock} from './support/clock.js'
import {startNode, until, untilEqual} from './support/cluster.js'
import {startFirewall, type Rule} from './support/firewall.js'
import {revoke, sign, startNodeWithAuth, writer} from './support/tokens.js'

const WORDS = ['a', 'b', 'attack', 'c', 'd']
const STORED = {status: 'fulfilled'}
const REJECTED = {name: 'RefusedError', code: 'status-403', status: 403}

const rejectAttacks: Rule = ({url}, body) => `${url}${body}`.includes('attack') && 403

function start(options: SchemalessOptions): Client {
  const client = createClient({backoffMinMs: 1, backoffMaxMs: 20, answerMs: 60_000, ...options})
  client.onState(() => {})
  onTestFinished(client.close)
  return client
}

async function startBehindFirewall(rule?: Rule) {
  const node = await startNode('--auto-create')
  const firewall = await startFirewall(node.url, rule)
  const [client, direct] = [start({url: firewall.url}), start({url: node.url})]
  await getCursor(client)
  return {firewall, client, direct}
}

async function stored(client: Client, topic = 'news'): Promise<{messages: Message[]}> {
  const messages = []
  for await (const message of history(client, topic, {pageSize: 1_000})) messages.push(message)
  return {messages}
}

describe('a firewall that rejects one message', () => {
  test('fails only that call, and the others keep their order', async () => {
    const {client} = await startBehindFirewall(rejectAttacks)
    for (const [topic, publish] of Object.entries({
      one: (word: string) => client.publish('one', word),
      other: createPublisher(client, 'other').publish,
    })) {
      const results = await Promise.allSettled(WORDS.map((word) => publish(word)))
      expect(results).toMatchObject([STORED, STORED, {reason: REJECTED}, STORED, STORED])
      expect(values(await stored(client, topic))).toEqual(['a', 'b', 'c', 'd'])
    }
  })

  test('fails all of a batch that the application has submitted', async () => {
    const {client} = await startBehindFirewall(rejectAttacks)
    await createTopic(client, 'news')
    const messages = WORDS.map((value) => ({topic: 'news', value}))
    await expect(publishAll(client, messages)).rejects.toMatchObject(REJECTED)
    expect(values(await stored(client))).toEqual([])
  })

  test('stops pipe and stopOnFailure there', async () => {
    const {client} = await startBehindFirewall(rejectAttacks)
    const publisher = createPublisher(client, 'news', {stopOnFailure: true})
    const results = await Promise.allSettled(WORDS.map((word) => publisher.publish(word)))
    expect(results).toMatchObject([STORED, STORED, ...Array(3).fill({reason: REJECTED})])
    expect(values(await stored(client))).toEqual(['a', 'b'])

    async function* words() {
      yield* WORDS
    }
    await expect(pipe(client, 'answer', words())).rejects.toMatchObject(REJECTED)
    const end = {end: true, headers: {'repl.end': 'failed'}}
    expect((await stored(client, 'answer')).messages).toMatchObject([{value: 'a'}, {value: 'b'}, end])
  })
})

test('a firewall that rejects one topic ends only its subscription', async () => {
  const {client} = await startBehindFirewall(rejectAttacks)
  const [news, attack] = [client.subscribe('news'), client.subscribe('attack')]
  await expect(attack.ready).rejects.toMatchObject(REJECTED)
  await news.ready
})

test('a firewall that rejects two topics only together ends neither subscription', async () => {
  const {firewall, client, direct} = await startBehindFirewall(({url}) => /topic=.*topic=/.test(`${url}`) && 403)
  const seen = ['a', 'b'].map((topic) => collect(client, topic))
  await until('the merged stream to be rejected too', () => firewall.rejections >= 4)
  for (const topic of ['a', 'b']) await direct.publish(topic, topic)
  await untilEqual('the messages', () => seen.map(values), [['a'], ['b']])
})

test('a router that rejects every other request fails nothing', async () => {
  const {firewall, client} = await startBehindFirewall()
  let requests = 0
  firewall.rule = ({url}) => url !== '/cluster' && requests++ % 2 === 0 && 404
  expect(await client.publish('news', 1)).toMatchObject({seq: 1})
})

test('a stream that is told to retry later delays no publish and no other stream', async () => {
  const {firewall} = await startBehindFirewall(({url}, _, response) => {
    if (!url?.includes('topic=later')) return false
    response.writeHead(200, {'Content-Type': 'text/event-stream'}).end(':\nretry: 60000\n')
    return true
  })
  // No time passes.
  const client = start({url: firewall.url, streamPerSubscription: true, clock: new FakeClock()})
  collect(client, 'later')
  await until('the wait', () => client.state.kind === 'offline' && client.state.retryMs === 60_000)
  await client.subscribe('news').ready
  expect(await client.publish('news', 1)).toMatchObject({seq: 1})
})

test('two new tokens that did not help pause renewals for that request, and four for its method', async () => {
  const [node, clock] = [await startNodeWithAuth(), new FakeClock()]
  let publish: string[] = []
  const token = vi.fn(() => sign({subscribe: ['**'], publish}))
  const client = start({url: node.url, token, clock})
  await writer(node).publish('news', 0)
  await client.subscribe('news').ready
  const fetchesFor = async (...topics: string[]): Promise<number> => {
    token.mockClear()
    for (const topic of topics) await expect(client.publish(topic, 1)).rejects.toMatchObject({code: 'forbidden'})
    return token.mock.calls.length
  }
  expect(await fetchesFor('a', 'a', 'a', 'a')).toBe(2)
  publish = ['news']
  await client.publish('news', 1)
  expect(await fetchesFor('a', 'b', 'c', 'd', 'e')).toBe(2)
  publish = ['a']
  clock.advance(5_000)
  await client.publish('a', 1)
})

test('an empty token keeps public subscriptions working', async () => {
  const node = await startNodeWithAuth()
  let token = sign({subscribe: ['**']})
  const client = start({url: node.url, token: () => token})
  const [open, closed] = [collect(client, 'public:news'), collect(client, 'news')]
  await until('a live stream', () => client.state.kind === 'live')
  const revoked = token
  token = ''
  await revoke(node, revoked)
  await until('the private subscription to end', () => closed.error)
  await writer(node).publish('public:news', 1)
  await untilEqual('the message', () => values(open), [1])
})

test('a new token counts even if its request is aborted before it is rejected again', async () => {
  const node = await startNodeWithAuth()
  let abort = new AbortController()
  const token = vi.fn(() => (abort.abort(), sign({subscribe: ['news']})))
  const client = start({url: node.url, token, clock: new FakeClock()})
  await client.subscribe('news').ready
  for (let n = 0; n < 5; n++) {
    abort = new AbortController()
    await expect(client.publish('news', n, {signal: abort.signal})).rejects.toThrow()
  }
  expect(token).toHaveBeenCalledTimes(3)
})

test('a message of any size fails as too-large, and those behind it are stored', async () => {
  const client = start({url: (await startNode('--auto-create')).url})
  const results = await Promise.allSettled(
    ['a', 'x'.repeat(70_000_000), 'b'].map((value) => client.publish('news', value)),
  )
  expect(results).toMatchObject([STORED, {reason: {code: 'too-large', status: 413}}, STORED])
})

test('the largest page of history is read', async () => {
  const client = start({url: (await startNode('--message-bytes-max', '1MiB')).url})
  await createTopic(client, 'news')
  // A node escapes this character, which triples its size.
  const value = '\u0085'.repeat(500_000)
  for (let n = 0; n < 5; n++) await client.publish('news', value)
  expect(values(await stored(client)).map((text) => text === value)).toEqual(Array(5).fill(true))
})

describe.skipIf(noBrowser)('in a page, where an error without CORS headers is unreadable,', () => {
  /** A page whose client has met the broker through a firewall. */
  async function openPage(rule?: Rule) {
    const [{firewall, direct}, page] = [await startBehindFirewall(rule), await openScript('tests/portable/page.ts')]
    const client = await page.evaluateHandle((url) => {
      const {createClient} = globalThis as unknown as {createClient: (options: object) => Client}
      return createClient({url, backoffMinMs: 1, backoffMaxMs: 20, answerMs: 60_000})
    }, firewall.url)
    /** The `seq` of each message, or the name and code of its error. */
    const publish = (values: string[]): Promise<(number | string)[]> =>
      client.evaluate((client, values) => {
        const results = values.map((value) => client.publish('news', value))
        return Promise.all(
          results.map((result) =>
            result.then(
              ({seq}) => seq,
              ({name, code}) => `${name} ${code}`,
            ),
          ),
        )
      }, values)
    return {firewall, direct, client, publish}
  }

  test('one rejected message fails with an unknown outcome', async () => {
    const {client, publish} = await openPage(rejectAttacks)
    // The client gives up after 20 seconds.
    await client.evaluate(() => {
      const now = performance.now.bind(performance)
      performance.now = () => 50 * now()
    })
    expect(await publish(WORDS)).toEqual([1, 2, 'UnavailableError unreachable', 3, 4])
  })

  test("a proxy's 413 splits the batch", async () => {
    const {publish} = await openPage((_, body) => body.length > 4_096 && 413)
    const texts = Array.from({length: 20}, () => 'x'.repeat(1_000))
    expect(await publish(texts)).toEqual(texts.map((_, n) => n + 1))
  })

  test("a proxy's 502 for everything fails no publish", async () => {
    const {firewall, publish} = await openPage()
    firewall.rule = () => firewall.rejections < 30 && 502
    expect(await publish(['a', 'b'])).toEqual([1, 2])
  })

  test('a rejected subscription delays no other', async () => {
    const {client} = await openPage(rejectAttacks)
    await client.evaluate(async (client) => {
      for (const step of [1, 2, 3, 4]) {
        client.subscribe(`attack:${step}`)
        await client.subscribe(`news:${step}`).ready
      }
    })
  })

  test('a rejected subscription does not end', async () => {
    const {firewall, direct, client} = await openPage()
    firewall.rule = (...request) => firewall.rejections < 10 && rejectAttacks(...request)
    await direct.publish('attack', 'kept')
    const seen = await client.evaluateHandle((client) => {
      const seen: unknown[] = []
      client.subscribe('attack', ({value}) => seen.push(value), {
        from: 'earliest',
        onError: ({code}) => seen.push(code),
      })
      return seen
    })
    await untilEqual('the message', () => seen.jsonValue(), ['kept'])
  })
})

test.skipIf(noBrowser)("a page with the url '/' outlasts a router's 404 while it opens", async () => {
  const {firewall} = await startBehindFirewall()
  const page = await openScript('tests/portable/page.ts')
  const script = await page.evaluate(async () => (await fetch('/page.js')).text())
  firewall.rule = ({url}, _, response) => {
    if (url !== '/page') return firewall.rejections < 10 && 404
    response.writeHead(200, {'Content-Type': 'text/html'}).end('<!doctype html>')
    return true
  }
  await page.goto(`${firewall.url}/page`)
  await page.addScriptTag({content: script, type: 'module'})
  await page.waitForFunction('globalThis.createClient')
  const state = await page.evaluate(async () => {
    const {createClient} = globalThis as unknown as {createClient: (options: object) => Client}
    const client = createClient({url: '/', backoffMinMs: 1, backoffMaxMs: 20})
    await client.subscribe('news').ready
    return client.state
  })
  expect(state).toEqual({kind: 'live', url: firewall.url})
})
