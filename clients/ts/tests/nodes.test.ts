import {expect, test} from 'vitest'

import type {Cluster, ClusterNode} from '../src/protocol/message.js'
import {createNodes, type Choice, type Nodes} from '../src/requests/nodes.js'
import {FakeClock} from './support/clock.js'

const URLS = ['http://a', 'http://b', 'http://c']

/** A cluster, by the number of connections of each node. */
function cluster(
  load: Record<string, number>,
  state: Partial<Record<string, ClusterNode['state']>> = {},
  more: Partial<Record<string, Partial<ClusterNode>>> = {},
): Cluster {
  const nodes = Object.entries(load).map(([clientUrl, connections]) => ({
    clientUrl,
    connections,
    state: state[clientUrl] ?? 'up',
    ...more[clientUrl],
  }))
  return {nodes} as unknown as Cluster
}

async function chosenUrls(nodes: Nodes, clock: FakeClock, preferred?: string[], choice?: Choice): Promise<string[]> {
  const urls = new Set<string>()
  // All pairs of random choices.
  for (const one of [0, 0.4, 0.8]) {
    for (const other of [0, 0.5, 0.9]) {
      clock.randomValues = [one, other]
      urls.add((await nodes.choose(preferred, choice)).url)
    }
  }
  return [...urls].sort()
}

const backoff = (failures: number): number => 100 * 2 ** failures

test('of two random nodes the one with fewer connections is chosen, so never the busiest', async () => {
  const clock = new FakeClock()
  const nodes = createNodes(URLS, clock, backoff)
  expect(await chosenUrls(nodes, clock)).toEqual(URLS)
  nodes.learn(cluster({'http://a': 5, 'http://b': 9, 'http://c/': 7}))
  expect(await chosenUrls(nodes, clock)).toEqual(['http://a', 'http://c'])
})

test('a node with a busy CPU is not chosen, and one with more cores gets more connections', async () => {
  const clock = new FakeClock()
  const nodes = createNodes(URLS, clock, backoff)
  await nodes.choose()
  const connections = {'http://a': 1, 'http://b': 90, 'http://c': 90}
  nodes.learn(cluster(connections, {}, {'http://a': {cpu: 0.9}, 'http://b': {cpu: 0.05}, 'http://c': {cpu: 0.02}}))
  expect(await chosenUrls(nodes, clock)).toEqual(['http://b', 'http://c'])
  nodes.learn(
    cluster(
      {...connections, 'http://a': 50},
      {},
      {'http://a': {cores: 2}, 'http://b': {cores: 8}, 'http://c': {cores: 4}},
    ),
  )
  expect(await chosenUrls(nodes, clock)).toEqual(['http://b', 'http://c'])
})

test('the busiest node is chosen when the others keep failing, until the cluster reports them as up', async () => {
  const clock = new FakeClock()
  const nodes = createNodes(URLS, clock, () => 0)
  await nodes.choose()
  const view = cluster({'http://a': 1, 'http://b': 2, 'http://c': 9})
  nodes.learn(view)
  for (const url of ['http://a', 'http://a', 'http://b', 'http://b']) nodes.failed(await nodes.choose([url]), 0)
  expect(await chosenUrls(nodes, clock)).toEqual(['http://a', 'http://c'])
  nodes.learn(view)
  expect(await chosenUrls(nodes, clock)).toEqual(['http://a', 'http://b'])
})

test('a failing node is avoided for longer each time, and at least for the given time', async () => {
  const clock = new FakeClock()
  const nodes = createNodes(['http://a'], clock, backoff)
  const a = await nodes.choose()
  for (let stream = 0; stream < 1_000; stream++) nodes.failed(a, 0)
  expect(a.notBefore, 'failures at the same time count once').toBe(100)
  clock.advance(100)
  nodes.failed(a, 0)
  expect(a.notBefore).toBe(300)
  nodes.failed(a, 5_000)
  expect(a.notBefore).toBe(5_100)
  // It is the only node, so it is chosen all the same.
  expect(await nodes.choose()).toBe(a)
  nodes.succeeded(a)
  nodes.failed(a, 0)
  expect(a.notBefore).toBe(200)
  nodes.retryAll()
  expect(a.notBefore).toBe(0)
})

test('nodes that are being avoided are not chosen while there are others, even if preferred', async () => {
  const clock = new FakeClock()
  const nodes = createNodes(URLS, clock, backoff)
  clock.randomValues = [0]
  nodes.failed(await nodes.choose(), 1_000)
  expect(await chosenUrls(nodes, clock)).toEqual(['http://b', 'http://c'])
  expect(await chosenUrls(nodes, clock, ['http://b'])).toEqual(['http://b'])
  expect(await chosenUrls(nodes, clock, ['http://a', 'http://unknown'])).toEqual(['http://b', 'http://c'])
  clock.advance(1_000)
  expect(await chosenUrls(nodes, clock)).toEqual(URLS)
})

test('the nodes of a cluster are learned from a node, but not through a proxy', async () => {
  const clock = new FakeClock()
  const direct = createNodes('http://a/', clock, backoff)
  await direct.choose()
  direct.learn(cluster({'http://a': 0, 'http://b': 0, 'http://c': 0}, {'http://c': 'draining'}))
  expect(await chosenUrls(direct, clock)).toEqual(['http://a', 'http://b'])
  const proxied = createNodes('http://proxy', clock, backoff)
  await proxied.choose()
  proxied.learn(cluster({'http://a': 0, 'http://b': 0}))
  expect(await chosenUrls(proxied, clock)).toEqual(['http://proxy'])
})

test('a node that is reported as down is the last resort, and is not forgotten', async () => {
  const clock = new FakeClock()
  const nodes = createNodes('http://a', clock, backoff)
  const a = await nodes.choose()
  nodes.learn(cluster({'http://a': 9, 'http://b': 0, 'http://c': 0}, {'http://b': 'suspect', 'http://c': 'down'}))
  expect(await chosenUrls(nodes, clock)).toEqual(['http://a'])
  nodes.failed(a, 0)
  expect(await chosenUrls(nodes, clock)).toEqual(['http://b', 'http://c'])
  nodes.learn(cluster({'http://a': 9, 'http://b': 0, 'http://c': 0}, {'http://c': 'down'}))
  expect(await chosenUrls(nodes, clock)).toEqual(['http://b'])
})

test('a draining node is the last resort until it is reported as up', async () => {
  const clock = new FakeClock()
  const nodes = createNodes(URLS, clock, backoff)
  await nodes.choose()
  nodes.avoid('http://a')
  expect(await chosenUrls(nodes, clock)).toEqual(['http://b', 'http://c'])
  nodes.learn(cluster({'http://a': 0, 'http://b': 0, 'http://c': 0}))
  expect(await chosenUrls(nodes, clock)).toEqual(URLS)
  // If it is the only address, it is used at once: it may be a proxy, or be back soon.
  const proxied = createNodes('http://proxy', clock, backoff)
  await proxied.choose()
  proxied.avoid('http://proxy')
  expect((await proxied.choose()).notBefore).toBe(0)
})

test('the list of nodes is refreshed at the start, every five minutes, and when a node drains or fails', async () => {
  const clock = new FakeClock()
  const nodes = createNodes('http://a', clock, backoff)
  const a = await nodes.choose()
  const needsRefresh = (): boolean[] => [nodes.succeeded(a), nodes.succeeded(a)]
  expect(needsRefresh()).toEqual([true, false])
  clock.advance(299_999)
  expect(needsRefresh()).toEqual([false, false])
  clock.advance(1)
  expect(needsRefresh()).toEqual([true, false])
  nodes.avoid('http://a')
  expect(needsRefresh()).toEqual([true, false])
  nodes.failed(a, 0)
  expect(needsRefresh()).toEqual([true, false])
})

test('requests go to a configured address, and return to it after a failure only once it has passed a check', async () => {
  const clock = new FakeClock()
  const nodes = createNodes('http://a', clock, backoff)
  const a = await nodes.choose()
  nodes.learn(cluster({'http://a': 9, 'http://b': 0, 'http://c': 0}))
  const forRequests = (): Promise<string[]> => chosenUrls(nodes, clock, [], {isRequest: true})
  expect([await forRequests(), await chosenUrls(nodes, clock)]).toEqual([['http://a'], ['http://b', 'http://c']])
  nodes.failed(a, 0)
  expect(nodes.takeDueForCheck()).toEqual([])
  for (const isBack of [false, true]) {
    clock.advance(60_000)
    expect(await forRequests()).toEqual(['http://b', 'http://c'])
    expect([nodes.takeDueForCheck(), nodes.takeDueForCheck()]).toEqual([[a], []])
    nodes.checked(a, isBack)
  }
  expect(await forRequests()).toEqual(['http://a'])
})

test.each([true, false])(
  'a learner is chosen only if it is configured or nothing else works (request: %s)',
  async (isRequest) => {
    const clock = new FakeClock()
    const chosen = async (url: string, ...tried: string[]): Promise<string[]> => {
      const nodes = createNodes(url, clock, backoff)
      await nodes.choose()
      const roles = {'http://b': {role: 'learner'}, 'http://c': {role: 'learner', learner: true}} as const
      nodes.learn(cluster({'http://a': 5, 'http://b': 5, 'http://c': 0}, {}, roles))
      return chosenUrls(nodes, clock, [], {isRequest, tried: new Map(tried.map((url) => [url, 0]))})
    }
    expect(await chosen('http://a')).toEqual(isRequest ? ['http://a'] : ['http://a', 'http://b'])
    expect(await chosen('http://a', 'http://a')).toEqual(['http://b'])
    expect(await chosen('http://a', 'http://a', 'http://b')).toEqual(['http://c'])
    expect(await chosen('http://c')).toContain('http://c')
  },
)

test('a node that has left is forgotten, also if every configured one has left', async () => {
  const clock = new FakeClock()
  const nodes = createNodes('http://a', clock, backoff)
  await nodes.choose()
  nodes.learn(cluster({'http://a': 0, 'http://b': 0, 'http://c': 0}))
  nodes.learn(cluster({'http://c': 0}))
  expect(await chosenUrls(nodes, clock, [], {isRequest: true})).toEqual(['http://c'])
})

test('a function for addresses is called at the start, and again when no node can be reached', async () => {
  const clock = new FakeClock()
  const lookups = [['http://a'], ['http://b']]
  let calls = 0
  const nodes = createNodes(async () => lookups[calls++] ?? [], clock, backoff)
  const [a] = await Promise.all([nodes.choose(), nodes.choose()])
  expect([a?.url, calls]).toEqual(['http://a', 1])
  if (a) nodes.failed(a, 0)
  expect((await nodes.choose()).url).toBe('http://a')
  expect([(await nodes.choose()).url, calls]).toEqual(['http://b', 2])
})

test('a missing address is a temporary error with the code `no-way`', async () => {
  const nodes = createNodes(() => Promise.reject(new Error('no directory')), new FakeClock(), backoff)
  await expect(nodes.choose()).rejects.toMatchObject({name: 'UnavailableError', code: 'no-way'})
  await expect(createNodes([], new FakeClock(), backoff).choose()).rejects.toMatchObject({code: 'no-way'})
})
