import {describe, expect, onTestFinished, test} from 'vitest'

import {systemClock} from '../src/basics/clock.js'
import {
  createClient,
  createTopic,
  type Client,
  type ConnectionState,
  type Message,
  type SchemalessOptions,
} from '../src/index.js'
import {search} from './chaos/search.js'
import {noBrowser, openScript} from './support/chromium.js'
import {Balancer, currentTest, startNode, startNodes, until, type Broker} from './support/cluster.js'

/** Kills in the long test. `make client-chaos` sets more. */
const KILLS = Number(process.env['CLIENT_KILLS'] ?? 10)
const TOPICS = Array.from({length: 20}, (_, n) => `orders:${n}`)

const pick = <T>(list: readonly T[]): T => list[Math.floor(Math.random() * list.length)] as T
const urls = (nodes: readonly Broker[]): string[] => nodes.map(({url}) => url)

function startClient(url: string | string[], options: Partial<SchemalessOptions> = {}): Client {
  const client = createClient({url, ...options})
  onTestFinished(() => client.close())
  return client
}

/** A client that is given one node, and has learned the others from it. */
async function discover(seed: Broker): Promise<Client> {
  let isLearned = false
  const client = startClient(seed.url, {
    async fetch(url, init) {
      const response = await fetch(url, init)
      if (`${url}`.endsWith('/cluster')) isLearned = Boolean(await response.clone().text())
      return response
    },
  })
  await client.subscribe('news', () => {}).ready
  await until('the nodes to be learned', () => isLearned)
  return client
}

/** Waits until the stream is live, which may be after its messages have arrived, and returns the URL of its node. */
const liveAt = (client: Client): Promise<string> =>
  until('a live stream', () => (client.state.kind === 'live' ? client.state.url : undefined))

/** Publishes numbered values to random topics until it is stopped. */
class Publisher {
  readonly stored: {id: string; topic: string; value: unknown}[] = []
  readonly #client: Client
  readonly #done: Promise<void>
  #isStopped = false

  constructor(client: Client, topics: readonly string[], name: number) {
    this.#client = client
    this.#done = this.#run(topics, name)
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#done
  }

  async #run(topics: readonly string[], name: number): Promise<void> {
    for (let n = 0; !this.#isStopped; n++) {
      const [topic, value] = [pick(topics), {publisher: name, n}]
      this.stored.push({id: (await this.#client.publish(topic, value)).id, topic, value})
    }
  }
}

function inOrder(publishers: readonly Publisher[]): unknown[] {
  const position = ({id}: {id: string}): number => Number(id.split('-')[1])
  return publishers.flatMap(({stored}) => stored).sort((one, other) => position(one) - position(other))
}

const summarize = ({id, topic, value}: Message): unknown => ({id, topic, value})

describe('a cluster of three', () => {
  test('serves every client through worlds of failing proxies, links and token routes', async ({annotate, skip}) => {
    const lack = process.env['NO_BROWSER'] ?? process.env['NO_PYTHON'] ?? process.env['NO_GO']
    skip(Boolean(lack), lack)
    const {runs, failures} = await search()
    if (failures[0])
      throw new Error(`${failures.length} of ${runs} runs have failed\n\n${failures.sort().join('\n\n')}`)
    await annotate(`${runs} runs`)
  }, 1_800_000)

  test.skipIf(noBrowser)(
    `delivers 20 topics to a Chromium page in order and exactly once, across ${KILLS} kills`,
    async ({annotate}) => {
      const nodes = await startNodes()
      const writer = await discover(nodes[0] as Broker)
      for (const topic of TOPICS) await createTopic(writer, topic, {maxMessages: 1_000_000})
      const page = await openScript('tests/portable/page.ts')
      await page.evaluate(
        ({url, topics}) => {
          const {createClient} = globalThis as unknown as {createClient: (options: object) => Client}
          const client = createClient({
            url,
            // Playwright can't tell: Chromium may report a `no-store` response that was read to its end as aborted.
            async fetch(url: string, init: RequestInit) {
              const response = await fetch(url, init)
              if (url.endsWith('/cluster')) Object.assign(globalThis, {cluster: await response.clone().text()})
              return response
            },
          })
          const seen: {messages: Message[]; states: ConnectionState[]; gaps: unknown[]} = {
            messages: [],
            states: [],
            gaps: [],
          }
          client.onState((state) => seen.states.push(state))
          for (const topic of topics) {
            client.subscribe(topic, (message) => seen.messages.push(message), {onGap: (gap) => seen.gaps.push(gap)})
          }
          Object.assign(globalThis, {seen, client})
        },
        // One address is enough: the client learns the others.
        {url: nodes[0]?.url, topics: TOPICS},
      )
      await page.waitForFunction("globalThis.cluster && client.state.kind === 'live'")

      const publishers = [0, 1, 2, 3].map((name) => new Publisher(writer, TOPICS, name))
      const waitForMessage = (id: string) =>
        page.waitForFunction(
          (id) =>
            (globalThis as unknown as {seen: {messages: Message[]}}).seen.messages.some((message) => message.id === id),
          id,
        )
      let servingKills = 0
      for (let kill = 0; kill < KILLS; kill++) {
        const before = publishers.map(({stored}) => stored.length)
        const at = await page.evaluate('client.state.url')
        // Every second time, the node that serves the page, so that the page has to reconnect.
        const node = kill % 2 ? pick(nodes) : (nodes.find(({url}) => url === at) ?? pick(nodes))
        if (node.url === at) servingKills++
        await node.kill()
        await until('every publisher to go on', () =>
          publishers.every(({stored}, n) => stored.length > (before[n] ?? 0) + 3),
        )
        await waitForMessage(publishers[0]?.stored.at(-1)?.id ?? '')
        await page.waitForFunction("client.state.kind === 'live'")
        await node.run()
      }
      await Promise.all(publishers.map((publisher) => publisher.stop()))
      const published = inOrder(publishers)
      await waitForMessage((published.at(-1) as Message).id)

      const seen = (await page.evaluate('seen')) as {messages: Message[]; states: ConnectionState[]; gaps: unknown[]}
      expect(seen.messages.map(summarize)).toEqual(published)
      expect(seen.gaps).toEqual([])
      const opened = seen.states.filter(({kind}) => kind === 'live').length
      expect(opened).toBeGreaterThan(servingKills)
      await annotate(
        `${published.length} messages, ${KILLS} kills, ${servingKills} of the serving node, live ${opened} times`,
      )
    },
    300_000 + KILLS * 20_000,
  )

  test('that is restarted node by node, as for an upgrade, moves streams without interruption', async () => {
    const nodes = await startNodes('--auto-create', '--drain-window', '1m')
    // It moves at the start of the window, and has all the rest to do so.
    const client = startClient(urls(nodes), {clock: {...systemClock, random: () => 0.01}})
    const [seen, states]: [Message[], ConnectionState['kind'][]] = [[], []]
    client.onState(({kind}) => states.push(kind))
    await client.subscribe({match: 'orders:*'}, (message) => seen.push(message)).ready
    const publisher = new Publisher(client, TOPICS, 0)
    const waiting = new Set(nodes)
    // The serving node four times, and then those that it has never been.
    for (let hop = 0; hop < 4 || waiting.size > 0; hop++) {
      const at = await liveAt(client)
      const node = (hop < 4 ? nodes.find(({url}) => url === at) : [...waiting][0]) as Broker
      const count = publisher.stored.length
      waiting.delete(node)
      await until('the node to see that the others are up', async () => {
        const cluster = (await (await fetch(`${node.url}/cluster`)).json()) as {nodes: {state: string}[]}
        return cluster.nodes.every(({state}) => state === 'up')
      })
      await node.stop()
      await until('a stream elsewhere', async () => (await liveAt(client)) !== node.url)
      await node.run()
      await until('the publisher to go on', () => publisher.stored.length > count + 10)
    }
    await publisher.stop()
    await until('the last message', () => seen.at(-1)?.id === publisher.stored.at(-1)?.id)
    expect(seen.map(summarize)).toEqual(publisher.stored)
    expect(states).not.toContain('offline')
  })
})

describe('a node', () => {
  test('behind a balancer is reached through it, never directly', async () => {
    const node = await startNode('--auto-create')
    const balancer = await Balancer.start(currentTest(), [node])
    const client = startClient(balancer.url)
    const seen: Message[] = []
    await client.subscribe('news', (message) => seen.push(message)).ready
    const stored = [await client.publish('news', 1)]
    await until('the first message', () => seen.length === 1)
    balancer.goOffline()
    await until('the client to notice', () => client.state.kind === 'offline')
    balancer.goOnline()
    stored.push(await client.publish('news', 2))
    await until('the second message', () => seen.length === 2)
    expect(seen.map(({id}) => id)).toEqual(stored.map(({id}) => id))
    expect(await liveAt(client)).toBe(balancer.url)
  })

  test.skipIf(noBrowser)("is contacted at once when a page's network is back", async () => {
    const node = await startNode('--auto-create')
    const page = await openScript('tests/portable/page.ts')
    const [balancer, writer] = [await Balancer.start(currentTest(), [node]), startClient(node.url)]
    const start = (url: string): void => {
      const {createClient} = globalThis as unknown as {createClient: (options: object) => Client}
      // With such a long backoff, only an event can wake it.
      const client = createClient({url, backoffMinMs: 3_600_000, backoffMaxMs: 3_600_000})
      const values: unknown[] = []
      client.subscribe('news', ({value}) => values.push(value))
      Object.assign(globalThis, {client, values})
    }
    await page.evaluate(start, balancer.url)
    await page.waitForFunction("client.state.kind === 'live'")
    balancer.goOffline()
    await page.waitForFunction("client.state.kind === 'offline'")
    await page.context().setOffline(true)
    balancer.goOnline()
    await writer.publish('news', 'meanwhile')
    await page.context().setOffline(false)
    await page.waitForFunction("values.includes('meanwhile')")
  })

  test.skipIf(noBrowser).each(["new Event('online')", "new PageTransitionEvent('pageshow', {persisted: true})"])(
    'gets a new stream on %s, since the old one may be dead, and the page never goes offline',
    async (event) => {
      const node = await startNode('--auto-create')
      const page = await openScript('tests/portable/page.ts')
      await page.evaluate(`
        globalThis.states = []
        globalThis.client = createClient({url: ${JSON.stringify(node.url)}})
        client.onState(({kind}) => states.push(kind))
        client.subscribe('news', () => {}).ready`)
      const opened = async (): Promise<number> => {
        const metrics = await (await fetch(`${node.url}/metrics`)).text()
        return Number(/^repl_http_streams_opened_total\{result="served"\} (\d+)/m.exec(metrics)?.[1])
      }
      expect(await opened()).toBe(1)
      await page.evaluate(`dispatchEvent(new Event('visibilitychange')), dispatchEvent(${event})`)
      await until('a second stream', async () => (await opened()) === 2)
      await page.waitForFunction("client.state.kind === 'live'")
      expect(await page.evaluate('states')).not.toContain('offline')
    },
  )
})
