// Many users through failures of nodes. `make client-crowd` runs this with 1,000 of them, and prints the times.
import {performance} from 'node:perf_hooks'
import {setTimeout as sleep} from 'node:timers/promises'

import {expect, onTestFinished, test} from 'vitest'

import {skipWithout} from '../../../tests/browser/support/proxy.js'
import {
  createClient,
  createTopic,
  history,
  type Client,
  type PresenceLogValue,
  type RefusedError,
} from '../src/index.js'
import {startNginx, startScannerThread} from './support/buffering.js'
import {leaderOf, until, type Broker} from './support/cluster.js'
import {ALL_HELD} from './support/scanner.js'
import {sign, startNodesWithAuth} from './support/tokens.js'

const USERS = Number(process.env['CLIENT_USERS'] ?? 10)

/** Each room has ten users. */
const ROOMS = Math.ceil(USERS / 10)

// All pages share one thread, which needs about 3 ms for a poll. These two rates keep it from becoming
// the bottleneck: at most 100 deliveries a second, and 20 new pages.
const PUBLISH_INTERVAL_MS = Math.max(4_000, USERS * 10)
const ARRIVAL_MS = USERS * 50

/** The time between the steps of the scenario. */
const STEP_MS = USERS * 10

const BACKEND = {service: true, admin: true, publish: ['**'], subscribe: ['**'], manage: ['**']}

function connect(url: string | string[], sub: string, rights = {}): Client {
  const client = createClient({url, token: () => sign(rights, {sub})})
  onTestFinished(client.close)
  client.onState(() => {})
  return client
}

async function killLeader(nodes: Broker[]): Promise<Broker> {
  const leader = (await until('a leader', () => leaderOf(nodes))) as Broker
  await leader.kill()
  return leader
}

const range = (length: number): number[] => Array.from({length}, (_, n) => n)

const percentile = (samples: readonly number[], share: number): number =>
  Math.round([...samples].sort((one, other) => one - other)[Math.ceil(samples.length * share) - 1] ?? 0)

const isPolling = ({state}: Client): boolean => 'transport' in state

/** Subscribes to a room whose messages are the times of their publish. */
function openPage(url: string, user: number) {
  const room = user % ROOMS
  const client = connect(url, `user${user}`, {subscribe: ['room:*']})
  const openedAt = performance.now()
  const page = {client, room, values: [] as unknown[], delaysMs: [] as number[], firstMs: 0, switchedAt: Infinity}
  client.onState(() => isPolling(client) && (page.switchedAt = Math.min(page.switchedAt, performance.now())))
  const receive = ({value}: {value: unknown}): void => {
    page.values.push(value)
    page.firstMs ||= performance.now() - openedAt
    if (Number(value) > page.switchedAt) page.delaysMs.push(performance.now() - Number(value))
  }
  client.subscribe(`room:${room}`, receive, {from: 'earliest'})
  return page
}

test.skipIf(skipWithout('nginx'))(
  'pages that poll lose nothing in a failover and a rolling restart',
  async ({annotate}) => {
    // A busy machine may stall a page for longer than the default, so only the measurement uses that.
    const nodes = await startNodesWithAuth(...(process.env['CLIENT_USERS'] ? [] : ['--presence-grace', '2m']))
    const backend = connect(
      nodes.map(({url}) => url),
      'backend',
      BACKEND,
    )
    await createTopic(backend, 'visits')
    for (const room of range(ROOMS))
      await createTopic(backend, `room:${room}`, {}, {presence: true, presenceLog: 'visits'})
    const balancer = await startNginx(nodes, false)
    const scanners = await Promise.all(ALL_HELD.map((held) => startScannerThread(balancer, {held})))
    const proxies = [...scanners, await startNginx(nodes, true)]
    const slowLink = await startScannerThread(balancer, {delayMs: 3_000})

    let isPublishing = true
    onTestFinished(() => void (isPublishing = false))
    const published = range(ROOMS).map(async (room) => {
      const values: number[] = []
      await sleep((PUBLISH_INTERVAL_MS * room) / ROOMS)
      for (; isPublishing; await sleep(PUBLISH_INTERVAL_MS)) {
        values.push(performance.now())
        await backend.publish(`room:${room}`, values.at(-1))
      }
      return values
    })
    const open = (url: string, user: number) => sleep(Math.random() * ARRIVAL_MS).then(() => openPage(url, user))
    const [pages, slowPages] = await Promise.all([
      Promise.all(range(USERS).map((user) => open(proxies[user % proxies.length] ?? '', user))),
      Promise.all(range(ROOMS).map((user) => open(slowLink, USERS + user))),
    ])
    await until('all pages to poll', () => pages.every(({client}) => isPolling(client)))

    const leader = await killLeader(nodes)
    await sleep(STEP_MS)
    await leader.run()
    for (const node of nodes) {
      await node.stop()
      await node.run()
      await sleep(STEP_MS)
    }
    isPublishing = false
    const expected = await Promise.all(published)
    for (const {room, values} of [...pages, ...slowPages]) {
      await until('the last message', () => values.includes(expected[room]?.at(-1)))
      expect(values).toEqual(expected[room])
    }
    const visits: string[] = []
    for await (const {value} of history(backend, 'visits'))
      visits.push(...(value as PresenceLogValue).changes.map(({event}) => event))
    const delaysMs = pages.flatMap(({delaysMs}) => delaysMs)
    const firstMs = pages
      .filter((_, user) => ALL_HELD[user % proxies.length] === 'everything')
      .map(({firstMs}) => firstMs)
    await annotate(
      JSON.stringify({
        pages: USERS,
        threadUtilization: performance.eventLoopUtilization().utilization.toFixed(2),
        deliveries: delaysMs.length,
        firstMessageMsMax: percentile(firstMs, 1),
        deliveryMsP50: percentile(delaysMs, 0.5),
        deliveryMsP99: percentile(delaysMs, 0.99),
        pollingBehindSlowLink: slowPages.filter(({client}) => isPolling(client)).length,
      }),
    )
    expect(new Set(visits)).toEqual(new Set(['joined']))
  },
)

test('runaway users leave room for all others, also through a failover', async () => {
  const runaways = Math.ceil(USERS / 50)
  // Each of the three nodes grants the quotas once, and the fourth share is for the ordinary users.
  const topics = runaways * 3 * 10 + USERS
  const backendsReserve = Math.ceil(topics / 9)
  const nodes = await startNodesWithAuth(
    ...['--inboxes', '--max-daily-bytes-per-user', '200KB', '--max-daily-topics-per-user', '10'],
    ...['--max-total-bytes', `${runaways * 4 * 200}KB`, '--max-topics', `${topics + backendsReserve}`],
  )
  const urls = nodes.map(({url}) => url)
  const flood = async (url: string, user: number): Promise<void> => {
    const client = connect(url, `runaway${user}`)
    for (const next of [
      () => client.publish(`inbox:runaway${user}`, 'x'.repeat(20_000)),
      () => client.publish(`inbox:${Math.random()}`, 1),
    ]) {
      let error: RefusedError | undefined
      while (!error) await next().catch((caught: RefusedError) => (error = caught))
      expect(error.code).toBe('quota-exceeded')
    }
  }
  const ordinary = range(USERS).map((user) => connect(urls, `user${user}`))
  const publishAsAll = (): Promise<unknown> =>
    Promise.all([
      ...range(runaways).flatMap((user) => urls.map((url) => flood(url, user))),
      ...ordinary.map((client, user) => client.publish(`inbox:user${user}`, 'x'.repeat(500))),
    ])
  await publishAsAll()
  const leader = await killLeader(nodes)
  urls.splice(urls.indexOf(leader.url), 1)
  await publishAsAll()
})
