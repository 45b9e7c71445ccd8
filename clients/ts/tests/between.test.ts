// What stands between a client and the broker: routers, slow links, and the application's route for tokens.
import {getEventListeners} from 'node:events'

import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {
  createClient,
  createPublisher,
  getCursor,
  history,
  publishAll,
  refreshToken,
  type Client,
  type SchemalessOptions,
} from '../src/index.js'
import {createTokenProvider, userOf} from '../src/requests/token.js'
import {revoke} from '../src/server/index.js'
import {collect, connect, values} from './support/client.js'
import {FakeClock} from './support/clock.js'
import {startNode, until, untilEqual} from './support/cluster.js'
import {MockServer, respond} from './support/mock-server.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

const range = (length: number): number[] => Array.from({length}, (_, n) => n)

function start(options: SchemalessOptions): Client {
  const client = createClient({backoffMinMs: 1, backoffMaxMs: 20, ...options})
  onTestFinished(client.close)
  return client
}

async function stored(client: Client): Promise<unknown[]> {
  const all = []
  for await (const {value} of history(client, 'news')) all.push(value)
  return all
}

/** A client that is live behind a router. While the router has an `answer`, that comes in place of the node's. */
async function startBehindRouter(options: Partial<SchemalessOptions> = {}) {
  const node = await startNode('--auto-create')
  const router = {answer: undefined as (() => Response) | undefined, answers: 0}
  const client = start({
    url: node.url,
    fetch: async (...request) => (router.answer ? (router.answers++, router.answer()) : fetch(...request)),
    ...options,
  })
  const seen = collect(client)
  await until('a live stream', () => client.state.kind === 'live')
  return {node, router, client, seen}
}

describe('an answer that is not from the broker', () => {
  test('ends nothing and acknowledges nothing, whatever its status and body', async () => {
    const {node, router, client, seen} = await startBehindRouter()
    router.answer = () => new Response(null, {status: 502})
    await node.kill()
    await node.run()
    const published = client.publish('news', 1)
    for (const status of [200, 201, 204, 301, 400, 401, 403, 404, 410, 413, 414, 451, 507]) {
      for (const body of [null, '<h1>No route</h1>', '{"id": "7", "code": "forbidden", "detail": "No route"}']) {
        router.answer = () => new Response(status === 204 ? null : body, {status})
        const before = router.answers
        await until(`${status} in the state`, () => {
          const message = client.state.kind === 'offline' && client.state.error.message
          return (
            router.answers > before + 3 && `${message}`.endsWith(`${node.url}: status ${status}, not from a broker`)
          )
        })
      }
    }
    router.answer = undefined
    expect(await published).toMatchObject({seq: 1, repeated: false})
    await untilEqual('the message', () => [values(seen), seen.error], [[1], undefined])
  })

  test('is no result of any other call', async () => {
    const {router, client} = await startBehindRouter()
    router.answer = () => Response.json({})
    const options = {patienceMs: 0}
    const calls = [
      getCursor(client, options),
      history(client, 'news', options).next(),
      publishAll(client, [{topic: 'news', value: 1}], options),
      revoke(client, {subject: 'ada'}, options),
    ]
    await Promise.all(calls.map((call) => expect(call).rejects.toMatchObject({code: 'not-a-broker', status: 200})))
  })

  test('acknowledges no batch with a list of other messages', async () => {
    const {router, client} = await startBehindRouter()
    router.answer = () => Response.json({success: true, messages: []})
    const publisher = createPublisher(client, 'news', {patienceMs: 0})
    const calls = [
      ...range(2).map((n) => publisher.publish(n)),
      publishAll(client, [{topic: 'news', value: 1}], {patienceMs: 0}),
    ]
    await Promise.all(calls.map((call) => expect(call).rejects.toMatchObject({code: 'not-a-broker'})))
  })

  test('refuses at once if no broker has ever answered, without a word of its body', async () => {
    const server = await MockServer.start()
    server.onStream = server.onRequest = ({request, response}) =>
      respond(response, 403, {detail: request.headers.authorization})
    const client = connect(server, {token: 'secret'})
    const refusal = {name: 'RefusedError', message: `status-403: ${server.url}: status 403, not from a broker`}
    await expect(client.subscribe('news').ready).rejects.toMatchObject(refusal)
    await expect(client.publish('news', 1)).rejects.toMatchObject(refusal)
  })

  test('gets a new token after 401, and no more than 15 s for its Retry-After', async () => {
    const token = vi.fn(() => 'token')
    const {router, client} = await startBehindRouter({token})
    router.answer = () => new Response(null, {status: 401, headers: {'Retry-After': '3600'}})
    await expect(getCursor(client, {patienceMs: 0})).rejects.toMatchObject({code: 'not-a-broker', retryMs: 15_000})
    expect(token).toHaveBeenCalledTimes(2)
  })

  test('is the error of a call that has no patience', async () => {
    const {router, client} = await startBehindRouter()
    router.answer = () => new Response(null, {status: 502, headers: {'Retry-After': '15'}})
    for (const _ of range(2)) await expect(getCursor(client, {patienceMs: 0})).rejects.toMatchObject({status: 502})
  })

  test('fails a message that is too large for a proxy', async () => {
    const {router, client} = await startBehindRouter()
    router.answer = () => new Response('Too large', {status: 413})
    await expect(client.publish('news', 'x'.repeat(2_000))).rejects.toMatchObject({name: 'RefusedError', status: 413})
  })
})

describe('what is no token', () => {
  const NO_TOKENS = ['<html>\r\n<h1>502</h1>', '{"error":"down"}', 'Bad Gateway', 'Unauthorized', `"${sign({})}"`]

  test('leaves the old token in place, and is asked for again', async () => {
    for (const page of NO_TOKENS) {
      const clock = new FakeClock()
      clock.setDate(Date.now())
      const answers = [sign({}), page, `${sign({})}\n`]
      let calls = 0
      const tokens = createTokenProvider(() => answers[calls++] ?? '', clock, 10_000)
      tokens.hold()
      await tokens.get()
      await expect(tokens.renew()).rejects.toThrow('not a token')
      expect(await tokens.get()).toBe(answers[0])
      clock.advance(clock.timers[0] ?? 0)
      await untilEqual('the next token', tokens.get, answers[2]?.trim())
    }
  })

  test.each(NO_TOKENS.slice(0, 3))('does not end a first subscription: %j', async (page) => {
    const node = await startNodeWithAuth()
    let answer = page
    const client = start({url: node.url, token: () => answer})
    const {ready} = client.subscribe('news')
    await until('the failure', () => client.state.kind === 'offline' && client.state.error.message.includes('`token`'))
    answer = sign({subscribe: ['news']})
    await ready
  })

  test('is not quoted', async () => {
    const token = sign({})
    for (const wrong of [`${token}\nand more`, Buffer.from(token) as never]) {
      expect(() => createClient({url: 'http://127.0.0.1', token: wrong})).toThrow(/^the \w+ is not a \w+$/)
    }
  })

  test('does not include a placeholder for a broker without tokens', async () => {
    const client = start({url: (await startNode()).url, token: (reason) => `a token, because it is ${reason}`})
    await client.subscribe('news').ready
    await refreshToken(client)
  })
})

test('refreshToken rejects for a wrongly signed token, and the old one goes on', async () => {
  const node = await startNodeWithAuth()
  let signing = {}
  const client = start({url: node.url, token: () => sign({subscribe: ['news']}, signing)})
  const seen = collect(client)
  await until('a live stream', () => client.state.kind === 'live')
  signing = {secret: 'another'}
  await expect(refreshToken(client)).rejects.toMatchObject({name: 'RefusedError', code: 'invalid-token'})
  await writer(node).publish('news', 1)
  await untilEqual('the message', () => values(seen), [1])
})

test('users whose numbers would be rounded to one are told apart', () => {
  const ids = ['1870000000000000001', '1870000000000000002']
  expect(ids.map((id) => userOf(`e30.${btoa(`{"sub": ${id}}`)}.x`))).toEqual(ids)
})

describe('on a slow link', () => {
  /** A client whose timeout passes whenever `fetch` calls `timeOut`. */
  async function startSlow(link: (url: string, init: RequestInit, timeOut: () => Promise<never>) => Promise<Response>) {
    const [{url}, clock] = [await startNode('--auto-create'), new FakeClock()]
    const timeOut = (): Promise<never> => new Promise(() => clock.advance(clock.timers.at(-1) ?? 0))
    // No backoff, so only `timeOut` moves the clock.
    const after = clock.after.bind(clock)
    clock.after = (ms, callback) => (ms > 0 ? after(ms, callback) : (queueMicrotask(callback), () => {}))
    const client = start({
      url,
      clock,
      backoffMaxMs: 0,
      fetch: async (url, init = {}) =>
        `${url}`.endsWith('/cluster') ? Response.error() : link(`${url}`, init, timeOut),
    })
    client.onState(() => {})
    return {client, clock, direct: start({url})}
  }

  /** The same response, of which 100 bytes arrive every nine seconds. */
  async function trickle(response: Response, clock: FakeClock, bytesMax = Infinity): Promise<Response> {
    const bytes = new Uint8Array(await response.arrayBuffer())
    let at = 0
    const pull = (output: ReadableStreamDefaultController): void => {
      clock.advance(9_000)
      if (at >= bytes.length) output.close()
      else if (at >= bytesMax) output.error(new TypeError('terminated'))
      else output.enqueue(bytes.subarray(at, (at += 100)))
    }
    return new Response(new ReadableStream({pull}, {highWaterMark: 0}), response)
  }

  test('a page may take longer than the timeout and the patience, and then break', async () => {
    let pages = 0
    const {client, clock, direct} = await startSlow(async (url, init): Promise<Response> => {
      return trickle(await fetch(url, init), clock, pages++ ? Infinity : 1_000)
    })
    await Promise.all(range(20).map((n) => direct.publish('news', n)))
    expect([await stored(client), pages]).toEqual([range(20), 2])
  })

  test('a page that times out is asked for in smaller ones', async () => {
    const limits: number[] = []
    const {client, direct} = await startSlow((url, init, timeOut) =>
      limits.push(Number(new URL(url).searchParams.get('limit'))) === 1 ? timeOut() : fetch(url, init),
    )
    await Promise.all(range(100).map((n) => direct.publish('news', n)))
    expect([await stored(client), limits]).toEqual([range(100), [100, 25, 50, 100]])
  })

  test.each(['client', 'publisher'])('a %s sends less after a timeout, in order and once', async (kind) => {
    const queries: string[] = []
    const {client, direct} = await startSlow(async (url, init, timeOut) => {
      // It arrives, but too late.
      const response = await fetch(url, init)
      if (`${init.body}`.length > 20_000) return timeOut()
      if (response.status === 200) queries.push(new URL(url).search)
      return response
    })
    const publisher = createPublisher(client, 'news')
    const texts = range(100).map((n) => `${n}`.padEnd(1_000))
    const results = await Promise.all(
      texts.map((text) => (kind === 'client' ? client.publish('news', text) : publisher.publish(text))),
    )
    expect([results.map(({seq}) => seq - 1), await stored(direct)]).toEqual([range(100), texts])
    // Each repeat says how old its keys are.
    expect(queries.length).toBeGreaterThan(4)
    for (const query of queries) expect(query).toMatch(/^\?ageMs=\d{5,}$/)
  })

  test('one large message gets more time after a timeout', async () => {
    const timeouts: unknown[] = []
    const {client, clock} = await startSlow((url, init, timeOut): Promise<Response> => {
      return timeouts.push(Math.round((clock.timers[0] ?? 0) / 1_000)) < 3 ? timeOut() : fetch(url, init)
    })
    await client.publish('news', 'x'.repeat(64_000))
    expect(timeouts).toEqual([10, 18, 26])
  })
})

test('calls that are cancelled while the node is silent leave no timer, listener or request', async () => {
  const [server, clock, abort] = [await MockServer.start(), new FakeClock(), new AbortController()]
  const {signal} = abort
  server.onStream = server.onRequest = () => {}
  const client = connect(server, {clock, answerMs: 10_000})
  client.subscribe('news', {signal})
  await until('the stream', () => server.streams.length === 1)
  clock.advance(10_000)
  await until('the diagnosis of its silence', () => server.requests.length === 1)
  const calls = Promise.allSettled([client.publish('news', 1, {signal}), history(client, 'news', {signal}).next()])
  await until('the requests', () => server.requests.length === 3)
  abort.abort()
  await calls
  await until('closed requests', () => server.requests.every(({response}) => response.closed))
  expect([clock.timers, getEventListeners(signal, 'abort')]).toEqual([[], []])
})

test("'now' beside another subscription has no older message", async () => {
  const client = start({url: (await startNode('--auto-create')).url})
  await client.subscribe('quiet').ready
  await client.publish('news', 'older')
  const news = client.subscribe('news')
  await news.ready
  await client.publish('news', 'newer')
  expect((await news[Symbol.asyncIterator]().next()).value).toMatchObject({value: 'newer'})
})
