import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {contextOf} from '../src/client/internals.js'
import {createClient, type Message} from '../src/index.js'
import {collect, connect} from './support/client.js'
import {FakeClock} from './support/clock.js'
import {until} from './support/cluster.js'
import {respond, frame, message, open, ready, MockServer} from './support/mock-server.js'

describe('a page event', () => {
  /** Stubs the page's events. Returns a function that dispatches one. */
  function stubPageEvents(): (event: string, what?: object) => void {
    const target = new EventTarget()
    vi.stubGlobal('addEventListener', target.addEventListener.bind(target))
    vi.stubGlobal('removeEventListener', target.removeEventListener.bind(target))
    onTestFinished(() => void vi.unstubAllGlobals())
    return (event, what = {}) => target.dispatchEvent(Object.assign(new Event(event), what))
  }

  test('leaves a connecting stream alone, unless the network changed', async () => {
    const dispatch = stubPageEvents()
    const server = await MockServer.start()
    server.onStream = () => {}
    // With such a long backoff, a failure would be noticed.
    const client = connect(server, {backoffMinMs: 3_600_000, backoffMaxMs: 3_600_000})
    collect(client)
    await until('a stream', () => server.streams.length === 1)
    vi.stubGlobal('document', {visibilityState: 'hidden'})
    dispatch('visibilitychange')
    dispatch('pageshow', {persisted: false})
    vi.stubGlobal('document', {visibilityState: 'visible'})
    dispatch('visibilitychange')
    server.onStream = ({response}) => {
      open(response)
      // `ready(n)` is the event that says the stream is up to date, at offset n.
      response.write(ready(0))
    }
    dispatch('online')
    await until('a live stream', () => client.state.kind === 'live')
    await until('the first to be closed', () => server.streams[0]?.response.closed)
    expect(server.streams.length).toBe(2)
    expect(client.states.map(({kind}) => kind)).not.toContain('offline')
    client.close()
  })

  test('that says the network is back opens one new stream, not two', async () => {
    const dispatch = stubPageEvents()
    const server = await MockServer.start()
    server.onStream = ({response}, count) => {
      if (count === 1) return void response.destroy()
      open(response)
      response.write(ready(0))
    }
    const client = connect(server, {backoffMinMs: 3_600_000, backoffMaxMs: 3_600_000})
    collect(client)
    await until('the client to wait', () => client.state.kind === 'offline')
    dispatch('online')
    await until('a live stream', () => client.state.kind === 'live')
    // A second one would have been requested by now.
    await client.request({path: '/anything'})
    expect(server.streams.length).toBe(2)
    client.close()
  })
})

describe('a closed client', () => {
  test('sends no requests and leaves no timers', async () => {
    const clock = new FakeClock()
    let calls = 0
    const unresolved = createClient({
      clock,
      url() {
        calls++
        throw new Error('no directory')
      },
    })
    unresolved.subscribe('news', () => {})
    await until('the client to wait', () => unresolved.state.kind === 'offline')
    unresolved.close()
    clock.advance(60_000)
    await new Promise((resolve) => setImmediate(resolve))
    expect([calls, clock.timers]).toEqual([1, []])

    const server = await MockServer.start()
    server.onStream = ({response}) => {
      open(response)
      // An SSE event that asks the client to move to another node.
      response.write(ready(0) + frame(0, {nodes: [], withinMs: 60_000}, 'repl.move'))
    }
    const client = connect(server, {clock})
    collect(client)
    await until('the repl.move event', () => client.state.kind === 'live')
    client.close()
    await until('every timer to be cancelled', () => clock.timers.length === 0)
  })

  test('stops reading, even if a custom fetch ignores its signal', async () => {
    let read = 0
    const pull = (controller: ReadableStreamDefaultController<Uint8Array>): void =>
      controller.enqueue(new TextEncoder().encode(read++ ? message(read) : ready(0)))
    const headers = {'Content-Type': 'text/event-stream'}
    const body = new ReadableStream({pull})
    const client = createClient({
      url: 'http://127.0.0.1:9',
      fetch: () => Promise.resolve(new Response(body, {headers})),
    })
    for await (const _ of client.subscribe('news')) if (read > 10) break
    client.close()
    // An endless loop of microtasks would never get here.
    await new Promise((resolve) => setImmediate(resolve))
    expect(client.state.kind).toBe('closed')
  })
})

describe('a publish', () => {
  test('that is redirected counts as failed, and goes to another node', async () => {
    const server = await MockServer.start()
    server.onRequest = ({request, response}, count) => {
      if (count === 1) return respond(response, 301, {}, {Location: '/topics/news'})
      respond(response, request.method === 'POST' ? 201 : 200, {id: 'aaaaaaaa-1', seq: 1})
    }
    const client = connect(server)
    // `repeated` would mean that the broker deduplicated the publish.
    expect(await client.publish('news', 1)).toEqual({id: 'aaaaaaaa-1', seq: 1, repeated: false})
    expect(server.requests.map(({request}) => request.method)).toEqual(['POST', 'POST'])
    client.close()
  })
})

describe('an unreachable broker', () => {
  test.each([
    ['is reported once on the console', false],
    ['is not reported if there is a state listener', true],
  ])('%s', async (_, isListening) => {
    const warn = vi.spyOn(console, 'warn').mockReturnValue()
    onTestFinished(() => warn.mockRestore())
    const clock = new FakeClock()
    let attempts = 0
    const fetch = async (): Promise<Response> => {
      attempts++
      throw new TypeError('fetch failed', {cause: {code: 'ECONNREFUSED'}})
    }
    const client = createClient({url: 'http://127.0.0.1:9', fetch, clock})
    if (isListening) client.onState(() => {})
    client.subscribe('news', () => {})
    // `patienceMs` is how long to retry.
    const publish = client.publish('news', 1, {patienceMs: 60_000})
    const failure = expect(publish).rejects.toMatchObject({code: 'unreachable'})
    await until('the first attempts', () => attempts === 2)
    expect(warn).not.toHaveBeenCalled()
    await until('the publish to fail', () => {
      clock.advance(1_000)
      return clock.now() > 70_000
    })
    await failure
    const warning = 'repl: still trying: unreachable: http://127.0.0.1:9: ECONNREFUSED'
    expect(warn.mock.calls).toEqual(isListening ? [] : [[warning]])
    client.close()
  })
})

describe('a clock', () => {
  test('that differs from the broker’s is corrected in `now`', async () => {
    const server = await MockServer.start()
    server.onStream = ({response}) => {
      response.setHeader('Date', 'Thu, 01 Jan 2026 10:00:00 GMT')
      open(response)
      response.write(ready(0))
    }
    const clock = new FakeClock()
    const client = createClient({url: server.url, clock})
    expect(client.now()).toBe(Date.parse('2026-01-01T00:00:00Z'))
    await client.subscribe('news', () => {}).ready
    clock.advance(2_000)
    // The header leaves out the milliseconds: half a second on average.
    expect(client.now()).toBe(Date.parse('2026-01-01T10:00:02.500Z'))
    client.close()
  })

  test('that jumps by years changes nothing; a machine that slept reopens its stream', async () => {
    const server = await MockServer.start()
    server.onStream = ({response}, count) => {
      open(response)
      response.write(count === 1 ? ready(0) : message(1) + ready(1))
    }
    const clock = new FakeClock()
    const client = connect(server, {clock})
    const seen = collect(client)
    await until('a live stream', () => client.state.kind === 'live')
    for (const years of [10, -20]) {
      clock.setDate(clock.date() + years * 365 * 86_400_000)
      clock.advance(500)
    }
    expect([client.state.kind, server.streams.length]).toEqual(['live', 1])
    clock.sleep(3_600_000)
    await until('the client to notice', () => client.state.kind === 'offline')
    expect(client.state).toMatchObject({error: {code: 'stalled'}})
    await until('a second stream', () => {
      clock.advance(1_000)
      return seen.messages.length === 1
    })
    expect(server.streams[1]?.url.searchParams.get('after')).toBe('aaaaaaaa-0')
    client.close()
  })
})

describe('a token', () => {
  test('is sent, and after a refusal fetched once for all concurrent requests', async () => {
    const server = await MockServer.start()
    let valid = 'second'
    server.onStream = ({request, response}) => {
      if (request.headers.authorization !== `Bearer ${valid}`) return respond(response, 401, {code: 'unauthorized'})
      open(response)
      response.write(ready(0))
    }
    server.onRequest = ({request, response}) => {
      const isKnown = request.headers.authorization === `Bearer ${valid}`
      respond(response, isKnown ? 201 : 401, isKnown ? {id: 'aaaaaaaa-1', seq: 1} : {code: 'unauthorized'})
    }
    const reasons: string[] = []
    const tokens = ['first', 'second', 'third']
    const client = connect(server, {
      token: async (reason) => {
        reasons.push(reason)
        return tokens[reasons.length - 1] ?? 'last'
      },
    })
    const subscription = client.subscribe('news', () => {})
    await Promise.all([client.publish('news', 1), client.publish('news', 2), subscription.ready])
    expect(reasons).toEqual(['first', 'refused'])

    subscription.unsubscribe()
    valid = 'nothing that is ever fetched'
    await expect(client.publish('news', 3)).rejects.toMatchObject({code: 'unauthorized', status: 401})
    expect(reasons).toEqual(['first', 'refused', 'first', 'refused'])
    client.close()
  })

  test("that can't be fetched is requested again", async () => {
    const server = await MockServer.start()
    server.onStream = ({request, response}) => {
      if (request.headers.authorization !== 'Bearer third') return respond(response, 401, {code: 'unauthorized'})
      open(response)
      response.write(ready(0))
    }
    let calls = 0
    const client = connect(server, {
      token() {
        if (++calls === 2) throw new Error('the token service is down')
        return calls === 1 ? 'first' : 'third'
      },
    })
    const seen = collect(client)
    await until('a live stream', () => client.state.kind === 'live' || seen.error)
    expect([seen.error, calls]).toEqual([undefined, 3])
    client.close()
  })

  test('that is a JWT is replaced before it expires, without a moment offline', async () => {
    const server = await MockServer.start()
    const claims = (exp: number): string => `x.${Buffer.from(JSON.stringify({exp})).toString('base64url')}.x`
    let fetched = 0
    server.onStream = ({response}) => {
      open(response)
      response.write(ready(0))
    }
    const client = connect(server, {token: () => claims(Date.now() / 1000 + (fetched++ ? 3600 : 1.5))})
    collect(client)
    await until('a stream under the second token', () => server.streams.length === 2 && client.state.kind === 'live')
    const tokens = server.streams.map(({request}) => request.headers.authorization)
    expect(new Set(tokens).size).toBe(2)
    await until('the first to be closed', () => server.streams[0]?.response.closed)
    expect(client.states.filter(({kind}) => kind === 'offline')).toEqual([])
    client.close()
  })
})

describe('a publish', () => {
  test('is retried with its idempotency key until it is stored', async () => {
    const server = await MockServer.start()
    server.onRequest = ({response}, count) => {
      if (count === 1) return response.destroy()
      if (count === 2) return respond(response, 503, {code: 'no-leader'}, {'Retry-After': '0'})
      if (count === 3) return respond(response, 504, {code: 'outcome-unknown'})
      respond(response, 200, {id: 'aaaaaaaa-1', seq: 1})
    }
    const client = connect(server)
    expect(await client.publish('a/b:ü', {n: 1}, {type: 'kind', headers: {a: 'b'}})).toEqual({
      id: 'aaaaaaaa-1',
      seq: 1,
      repeated: true,
    })
    const [first, ...others] = server.requests.map(({request, url, body}) => [
      url.pathname,
      body,
      request.headers['idempotency-key'],
    ])
    expect(first).toEqual([
      '/topics/a%2Fb%3A%C3%BC',
      '{"value":{"n":1},"headers":{"a":"b"},"type":"kind"}',
      expect.stringMatching(/^[0-9a-z]{16,}$/),
    ])
    expect(others).toEqual([first, first, first])
    client.close()
  })

  test('ends when aborted or at its deadline', async () => {
    const server = await MockServer.start()
    server.onRequest = ({response}) => respond(response, 503, {})
    const client = connect(server)
    const abort = new AbortController()
    const publish = client.publish('news', 1, {signal: abort.signal})
    await until('a few attempts', () => server.requests.length > 3)
    abort.abort(new Error('the user went away'))
    await expect(publish).rejects.toThrow('the user went away')
    client.close()
    // The first client is in backoff, which may use up the patience before any attempt.
    await expect(connect(server).publish('news', 1, {patienceMs: 50})).rejects.toMatchObject({
      name: 'UnavailableError',
      code: 'busy',
    })
  })

  test('can be aborted at any stage, which does not count as a node failure', async () => {
    const neverResolved = createClient({url: () => new Promise(() => {})})
    await expect(neverResolved.publish('news', 1, {signal: AbortSignal.timeout(10)})).rejects.toMatchObject({
      name: 'TimeoutError',
    })
    const server = await MockServer.start()
    server.onRequest = ({response}, count) => count === 1 || respond(response, 201, {id: 'aaaaaaaa-1', seq: 1})
    const client = connect(server, {backoffMinMs: 3_600_000, backoffMaxMs: 3_600_000})
    const abort = new AbortController()
    const first = client.publish('news', 1, {signal: abort.signal})
    await until('the request', () => server.requests.length === 1)
    abort.abort()
    await expect(first).rejects.toMatchObject({name: 'AbortError'})
    await expect(client.publish('news', 1, {signal: abort.signal})).rejects.toMatchObject({name: 'AbortError'})
    expect((await client.publish('news', 2)).seq).toBe(1)
    client.close()
  })

  test('learns the other nodes', async () => {
    const [one, other] = [await MockServer.start(), await MockServer.start()]
    one.members = other.members = [one, other].map(({url}) => ({clientUrl: url, state: 'up', connections: 1}))
    for (const node of [one, other]) node.onRequest = ({response}) => respond(response, 201, {id: 'aaaaaaaa-1', seq: 1})
    const client = connect(one)
    await client.publish('news', 1)
    await until('the list of nodes to be requested', () => one.clusterRequests === 1)
    one.onRequest = ({response}) => response.destroy()
    await client.publish('news', 2)
    expect(other.requests.length).toBe(1)
    client.close()
  })

  test.each(['the wall clock', 'the monotonic clock'])('times out by %s', async (advancedClock) => {
    const server = await MockServer.start()
    const clock = new FakeClock()
    server.onRequest = ({response}) => {
      // One of them stands still while a machine sleeps, the other may be set back.
      const date = clock.date()
      if (advancedClock === 'the wall clock') clock.setDate(date + 600_000)
      else {
        clock.advance(600_000)
        clock.setDate(date)
      }
      response.destroy()
    }
    const responseTimeoutMs = 3_600_000
    const client = connect(server, {clock, answerMs: responseTimeoutMs})
    await expect(client.publish('news', 1)).rejects.toMatchObject({code: 'unreachable'})
    expect(server.requests.length).toBe(1)
    client.close()
  })

  test('is not sent again if the machine sleeps too long between two attempts', async () => {
    const server = await MockServer.start()
    server.onRequest = ({response}) => response.destroy()
    const clock = new FakeClock()
    const client = connect(server, {clock, backoffMinMs: 20})
    const failure = expect(client.publish('news', 1)).rejects.toMatchObject({code: 'unreachable'})
    // The request's timeout is cancelled, and the backoff timer is set.
    await until('the wait for the next attempt', () => server.requests.length === 1 && clock.timers.join() === '10')
    clock.sleep(600_000)
    await failure
    expect(server.requests.length).toBe(1)
    client.close()
  })

  test('that is sent again says how long ago it was first sent', async () => {
    const server = await MockServer.start()
    server.onRequest = ({response}, count) => {
      if (count === 1) response.destroy()
      else respond(response, 410, {code: 'key-forgotten', detail: 'The idempotency key has expired.'})
    }
    const client = connect(server)
    await expect(client.publish('news', 1)).rejects.toMatchObject({name: 'RefusedError', code: 'key-forgotten'})
    expect(server.requests.map(({url}) => url.search)).toEqual(['', expect.stringMatching(/^\?ageMs=\d+$/)])
    client.close()
  })

  test('that is rate-limited waits without blocking other publishes', async () => {
    const server = await MockServer.start()
    server.onRequest = ({url, response}) => {
      if (url.pathname !== '/topics/busy') return respond(response, 201, {id: 'aaaaaaaa-1', seq: 1})
      respond(response, 429, {code: 'publish-rate', detail: 'Publish more slowly.'}, {'Retry-After': '60'})
    }
    const clock = new FakeClock()
    const client = connect(server, {clock, answerMs: 3_600_000})
    const limited = client.publish('busy', 1, {patienceMs: 100_000})
    const failure = expect(limited).rejects.toMatchObject({code: 'busy', message: 'busy: Publish more slowly.'})
    await until('it to wait', () => clock.timers.includes(60_000))
    // No time passes here.
    expect((await client.publish('news', 2)).seq).toBe(1)
    clock.advance(60_000)
    await failure
    client.close()
  })

  test.each([
    [429, 'topics-full'],
    [507, 'storage-full'],
  ])('that finds no room (%i %s) is refused at once, with the error text of the broker', async (status, code) => {
    const server = await MockServer.start()
    const detail = 'The cluster is at its limit.'
    server.onRequest = ({response}) => respond(response, status, {code, detail}, {'Retry-After': '60'})
    const client = connect(server)
    const refusal = {name: 'RefusedError', status, message: `${code}: ${detail}`}
    await expect(client.publish('news', 1)).rejects.toMatchObject(refusal)
    expect(server.requests.length).toBe(1)
    client.close()
  })

  test.each([400, 404, 413, 415, 422])('that is refused with %i is not retried', async (status) => {
    const server = await MockServer.start()
    server.onRequest = ({response}) => respond(response, status, {code: 'why', detail: 'Because.'})
    const client = connect(server)
    await expect(client.publish('news', 1)).rejects.toMatchObject({
      name: 'RefusedError',
      status,
      message: 'why: Because.',
    })
    expect(server.requests.length).toBe(1)
    client.close()
  })
})

describe('an async iterator', () => {
  test('that is slow pauses the stream without a timeout, and gets everything', async () => {
    const server = await MockServer.start()
    const count = 20_000
    let isBlocked = true
    server.onStream = ({response}) => {
      open(response)
      response.write(ready(0))
      const text = 'x'.repeat(1_000)
      let position = 0
      const write = (): void => {
        while (position < count) if (!response.write(message(++position, 'news', text))) break
        if (position < count) response.once('drain', write)
        else isBlocked = false
      }
      write()
    }
    const clock = new FakeClock()
    const client = connect(server, {clock})
    const news = client.subscribe('news')
    const iterator = news[Symbol.asyncIterator]()
    const first = await iterator.next()
    expect(first.value).toMatchObject({seq: 1})
    // With a thousand unread messages, the client stops reading from the stream.
    await until(
      'the client to wait for its reader',
      () => Number(contextOf(client)?.states.newest?.id.split('-')[1]) > 1_000,
    )
    clock.advance(3_600_000)
    expect([isBlocked, server.streams.length, client.state.kind]).toEqual([true, 1, 'live'])
    let last = 1
    while (last < count) {
      const {value} = await iterator.next()
      expect((value as Message).seq).toBe(++last)
    }
    expect(server.streams.length).toBe(1)
    await iterator.return?.()
    client.close()
  })

  test('can be exited during a pending next(), and before the first one', async () => {
    const server = await MockServer.start()
    server.onStream = ({response}) => {
      open(response)
      response.write(ready(0))
    }
    const client = connect(server)
    for (const isWaiting of [true, false]) {
      const stream = client.subscribe('news')
      await stream.ready
      const iterator = stream[Symbol.asyncIterator]()
      const next = isWaiting ? iterator.next() : undefined
      expect(await iterator.return?.()).toEqual({done: true, value: undefined})
      expect((await (next ?? iterator.next())).done).toBe(true)
      await until('nothing to be open', () => client.state.kind === 'idle')
    }
    client.close()
  })

  test('that requests several messages at once gets them in order', async () => {
    const server = await MockServer.start()
    server.onStream = ({response}) => {
      open(response)
      response.write(ready(0))
    }
    const client = connect(server)
    const stream = client.subscribe('news')
    await stream.ready
    const [iterator, same] = [stream[Symbol.asyncIterator](), stream[Symbol.asyncIterator]()]
    const pending = [iterator.next(), same.next(), iterator.next(), iterator.next()]
    server.streams[0]?.response.write(message(1))
    await pending[0]
    server.streams[0]?.response.write(message(2) + message(3))
    const [one, two, three] = await Promise.all(pending.slice(0, 3))
    expect([one, two, three].map((result) => (result?.value as Message).seq)).toEqual([1, 2, 3])
    client.close()
    expect((await pending[3])?.done).toBe(true)
  })
})
