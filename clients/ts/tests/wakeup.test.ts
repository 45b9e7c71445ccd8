import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {assembleClient} from '../src/client/client.js'
import {createContext} from '../src/client/context.js'
import {createClient, watchRows, type Client} from '../src/index.js'
import {createHub} from '../src/shared/hub.js'
import type {ToHub} from '../src/shared/protocol.js'
import {createHubTransport} from '../src/shared/remote.js'
import {FakeClock} from './support/clock.js'
import {ready} from './support/mock-server.js'

const URL = 'http://broker.invalid'

/** `silent`: connections hang. `down`: they fail at once. `head only`: streams open, but never become live. */
type Network = 'up' | 'silent' | 'down' | 'head only' | 'rate limit'

/** A page whose clock, events and network the test controls. */
class Page {
  readonly clock = new FakeClock()
  /** The paths of the requests so far, without their queries. */
  readonly requests: string[] = []
  network: Network
  readonly #events = new EventTarget()

  constructor(network: Network = 'up') {
    this.network = network
    vi.stubGlobal('addEventListener', this.#events.addEventListener.bind(this.#events))
    vi.stubGlobal('removeEventListener', this.#events.removeEventListener.bind(this.#events))
    vi.stubGlobal('document', {visibilityState: 'visible'})
    vi.stubGlobal('location', {origin: URL})
    vi.stubGlobal('fetch', (url: string) => this.#respond(url))
    onTestFinished(() => void vi.unstubAllGlobals())
  }

  connect(): Client {
    const client = createClient({url: URL, clock: this.clock})
    client.onState(() => {})
    onTestFinished(client.close)
    return client
  }

  count(path: string): number {
    return this.requests.filter((requested) => requested === path).length
  }

  /** The wall clock advances, while the monotonic clock and the timers stand still. */
  sleep(ms: number): void {
    this.clock.setDate(this.clock.date() + ms)
  }

  async dispatch(type: string): Promise<void> {
    this.#events.dispatchEvent(new Event(type))
    await this.run(0)
  }

  /** Advances the time in steps, and lets the client finish what it can after each. */
  async run(ms: number): Promise<void> {
    for (let elapsedMs = 0; ; elapsedMs += 100) {
      await new Promise(setImmediate)
      if (elapsedMs >= ms) return
      this.clock.advance(100)
    }
  }

  async #respond(url: string): Promise<Response> {
    const path = url.slice(URL.length).replace(/\?(?!check).*/, '')
    this.requests.push(path)
    if (this.network === 'down') throw new TypeError('Failed to fetch')
    if (this.network === 'silent') return new Promise(() => {})
    if (this.network === 'rate limit') return new Response('', {status: 429, headers: {'Retry-After': '10'}})
    if (path !== '/sse') return Response.json({id: 'aaaaaaaa-1', seq: 1, nodes: []})

    const text = this.network === 'up' ? ready(0) : ':\n'
    const body = new ReadableStream({start: (controller) => controller.enqueue(Buffer.from(text))})
    return new Response(body, {headers: {'Content-Type': 'text/event-stream'}})
  }
}

describe('a stream', () => {
  async function subscribe(network?: Network): Promise<Page> {
    const page = new Page(network)
    page.connect().subscribe('news', () => {}, {from: 'earliest'})
    await page.run(0)
    return page
  }

  test.each(['up', 'head only'] as const)(
    'is replaced once after a sleep, when the network was %s',
    async (network) => {
      const page = await subscribe(network)
      page.sleep(600_000)
      await page.dispatch('visibilitychange')
      expect(page.count('/sse')).toBe(2)

      await page.run(3_000)
      expect(page.count('/sse')).toBe(2)
    },
  )

  test('is replaced within a second after a short sleep that no event reports', async () => {
    const page = await subscribe()
    page.sleep(5_000)
    await page.run(1_000)
    expect(page.count('/sse')).toBe(2)
  })

  test('is replaced if it has missed a heartbeat while the timers were suspended', async () => {
    const page = await subscribe()
    page.clock.sleep(20_000)
    await page.run(0)
    expect(page.count('/sse')).toBe(2)
  })

  test('is kept after a tab switch, even if its heartbeat is slightly late', async () => {
    const page = await subscribe()
    await page.run(16_000)
    await page.dispatch('visibilitychange')
    expect(page.count('/sse')).toBe(1)
  })

  test('is retried soon if the first attempt after `online` fails', async () => {
    const page = await subscribe('down')
    await page.run(60_000)
    await page.dispatch('online')

    const attempts = page.count('/sse')
    page.network = 'up'
    await page.run(200)
    expect(page.count('/sse')).toBe(attempts + 1)
  })

  test('that tabs share is replaced when a tab goes online, but not after a tab switch', async () => {
    const page = new Page()
    const options = {url: URL, clock: page.clock}
    const context = createContext(options)
    // Like a worker, the hub gets no page events.
    const receiveInWorker = (message: ToHub): void => {
      const {addEventListener} = globalThis
      vi.stubGlobal('addEventListener', undefined)
      hub.receive('tab', message)
      vi.stubGlobal('addEventListener', addEventListener)
    }
    const transport = createHubTransport(options, context, () =>
      transport.attach((message) => queueMicrotask(() => receiveInWorker(message))),
    )
    const hub = createHub((_, message) => queueMicrotask(() => transport.receive(message)))
    onTestFinished(hub.close)
    await assembleClient(options, context, transport).subscribe('news', () => {}, {from: 'earliest'}).ready

    await page.dispatch('visibilitychange')
    expect(page.count('/sse')).toBe(1)
    await page.dispatch('online')
    expect(page.count('/sse')).toBe(2)
  })
})

describe('a waiting publish', () => {
  test.each([
    ['down', 60_000],
    ['silent', 1_000],
  ] as const)('is sent when the page goes online, if the network was %s', async (network, offlineMs) => {
    const page = new Page(network)
    const onAcknowledged = vi.fn()
    void page.connect().publish('news', 1).then(onAcknowledged)
    await page.run(offlineMs)

    page.network = 'up'
    await page.dispatch('online')
    await page.run(1_000)
    expect(onAcknowledged).toHaveBeenCalledOnce()
  })

  test('is left in flight if its retry timeout allows no other attempt', async () => {
    const page = new Page('silent')
    const onError = vi.fn()
    page.connect().publish('news', 1).catch(onError)
    await page.run(0)

    page.sleep(3_600_000)
    await page.run(5_000)
    expect(onError).not.toHaveBeenCalled()
  })

  test('keeps to the `Retry-After` of a rate limit', async () => {
    const page = new Page('rate limit')
    page
      .connect()
      .publish('news', 1)
      .catch(() => {})
    await page.run(1_000)
    await page.dispatch('online')
    expect(page.count('/topics/news')).toBe(1)
  })
})

test('a list whose load has failed loads again when the page goes online', async () => {
  const page = new Page('down')
  const onChange = vi.fn()
  const load = (): Promise<[]> => fetch(`${URL}/rows`).then(() => [])
  watchRows(page.connect(), 'news', {load, onChange, onLoadError() {}})
  await page.run(60_000)

  page.network = 'up'
  await page.dispatch('online')
  expect(onChange).toHaveBeenCalled()
})

test('a deletion in flight is not repeated when the page goes online', async () => {
  const page = new Page('silent')
  page
    .connect()
    .request({method: 'DELETE', path: '/topics/news'})
    .catch(() => {})
  await page.run(0)
  await page.dispatch('online')
  await page.run(1_000)
  expect(page.count('/topics/news')).toBe(1)
})

test('an idle client in a page runs no timers', async () => {
  const page = new Page()
  const client = page.connect()
  await client.publish('news', 1)
  client.subscribe('news', () => {}).unsubscribe()
  await page.run(0)
  expect(page.clock.timers).toEqual([])
})
