import {expect, onTestFinished, test, vi} from 'vitest'

import {
  changeTopic,
  createClient,
  createTopic,
  getOccupancy,
  type Client,
  type Member,
  type PresenceLogValue,
  type SchemalessOptions,
} from '../src/index.js'
import {noBrowser, openScript, waitForItems} from './support/chromium.js'
import {startNode, startNodes, until} from './support/cluster.js'
import {sign, startNodesWithAuth} from './support/tokens.js'

const GRACE = ['--presence-grace', '200ms']

function connect(url: string | string[], options: Partial<SchemalessOptions> = {}): Client {
  const client = createClient({url, ...options})
  onTestFinished(() => client.close())
  return client
}

async function startRoom(): Promise<string> {
  const {url} = await startNode(...GRACE)
  await createTopic(connect(url), 'room', {}, {presence: true})
  return url
}

/** The same request for another node. */
const at = (url: string, input: unknown): string => `${input}`.replace(/^http:\/\/[^/]+/, url)

const ids = (members: ReadonlyMap<string, Member>): string => [...members.keys()].sort().join()

test("a topic's presence log has who joined and left, until it is unset", async () => {
  const {url} = await startNode(...GRACE)
  const client = connect(url)
  await createTopic(client, 'log')
  expect((await createTopic(client, 'room', {}, {presence: true, presenceLog: 'log'})).presenceLog).toBe('log')
  const values: unknown[] = []
  client.subscribe('log', ({value}) => values.push(value), {from: 'earliest'})
  const membership = connect(url, {as: 'ada'}).subscribe('room', () => {})
  await until('a join', () => values.length === 1)
  membership.unsubscribe()
  await until('a leave', () => values.length === 2)
  expect(values).toEqual([
    {changes: [{topic: 'room', user: 'ada', event: 'joined', members: 1, online: true}]},
    {changes: [{topic: 'room', user: 'ada', event: 'left', members: 0, online: false}]},
  ] satisfies PresenceLogValue[])
  expect((await changeTopic(client, 'room', {}, {presenceLog: null})).presenceLog).toBeUndefined()
})

test('presence lists the members at the start, and reports who joins and leaves', async () => {
  const url = await startRoom()
  const ada = connect(url, {as: 'ada'})
  await ada.subscribe('room', () => {}).ready
  const seen: string[] = []
  const watcher = connect(url)
  const room = watcher.presence('room', {
    onJoin: ({id}) => seen.push(`+${id}`),
    onLeave: ({id}) => seen.push(`-${id}`),
  })
  await room.ready
  await until('Ada is there', () => ids(room.members) === 'ada')

  const bob = connect(url, {as: 'bob'})
  bob.subscribe('room', () => {})
  await until('Bob comes', () => ids(room.members) === 'ada,bob')
  bob.close()
  await until('Bob goes', () => ids(room.members) === 'ada')
  expect(seen.slice(-2)).toEqual(['+bob', '-bob'])

  // A second watcher on the same stream gets the known members.
  const again = watcher.presence('room')
  await again.ready
  expect(ids(again.members)).toBe('ada')
  again.unsubscribe()
  // Occupancy is a topic's subscriber count.
  expect(await getOccupancy(watcher, 'room')).toEqual({topic: 'room', streams: 1, complete: true})
  expect(await getOccupancy(watcher, 'none')).toBe(undefined)
})

test('iterating over presence yields the latest members', async () => {
  const url = await startRoom()
  const room = connect(url).presence('room')
  const users = ['ada', 'bob', 'carl']
  for (const as of users) connect(url, {as}).subscribe('room', () => {})
  let last = ''
  for await (const members of room) {
    last = ids(members)
    if (members.size === users.length) break
  }
  expect(last).toBe('ada,bob,carl')
  await expect(room[Symbol.asyncIterator]().next()).resolves.toEqual({done: true, value: undefined})
})

test('users are online while they are a member of any topic', async () => {
  const url = await startRoom()
  const seen: string[] = []
  const watcher = connect(url)
  const status = watcher.status(['ada', 'bob'], ({user, online, since}) =>
    seen.push(`${user} ${online ? `since ${typeof since}` : 'away'}`),
  )
  await status.ready
  expect(seen).toEqual(['ada away', 'bob away'])
  const ada = connect(url, {as: 'ada'})
  ada.subscribe('room', () => {})
  await until('Ada is online', () => seen.length === 3)
  ada.close()
  await until('Ada is away', () => seen.length === 4)
  expect(seen.slice(2)).toEqual(['ada since string', 'ada away'])
  status.unsubscribe()
})

test('a new stream does not repeat an unchanged status', async () => {
  const url = await startRoom()
  const seen: unknown[] = []
  const watcher = connect(url)
  const room = watcher.presence('room')
  await watcher.status('ada', (status) => seen.push(status)).ready
  connect(url, {as: 'bob'}).subscribe('room', () => {})
  await until('Bob comes', () => room.members.size === 1)
  await watcher.subscribe('other').ready
  expect(seen).toEqual([{user: 'ada', online: false}])
})

test('a recheck of presence interrupts nothing, and nobody leaves', async () => {
  const {url} = await startNode(...GRACE, '--presence-recheck', '1s')
  const watcher = connect(url)
  await createTopic(watcher, 'room', {}, {presence: true})
  const left: string[] = []
  const room = watcher.presence('room', {onLeave: ({id}) => left.push(id)})
  await room.ready
  let streams = 0
  const counting: typeof fetch = (input, init) => {
    if (`${input}`.includes('/sse?topic')) streams++
    return fetch(input, init)
  }
  const received: unknown[] = []
  await connect(url, {as: 'ada', fetch: counting}).subscribe('room', ({value}) => received.push(value)).ready
  const sent: number[] = []
  await until('three rechecks', async () => {
    sent.push(sent.length)
    await watcher.publish('room', sent.length - 1)
    return streams > 3
  })
  await until('all messages', () => received.length >= sent.length)
  expect([received, ids(room.members), left]).toEqual([sent, 'ada', []])
})

test.each(['stream', 'polling'] as const)('a resume on another node gets only the changes (%s)', async (transport) => {
  const urls = (await startNodes('--presence-grace', '10m')).map(({url}) => url)
  const [first = '', second = ''] = urls
  await createTopic(connect(urls), 'room', {}, {presence: true})
  const onSecond = connect(second, {fetch: (input, init) => fetch(at(second, input), init)}).presence('room')
  const join = async (as: string): Promise<void> => {
    connect(urls, {as}).subscribe('room', () => {})
    await until(`the second node has ${as}`, () => onSecond.members.has(as))
  }
  await join('ada')

  let node = first
  let link = new AbortController()
  let fromSecond = ''
  const routed: typeof fetch = async (input, init) => {
    const url = node
    const {signal} = link
    signal.throwIfAborted()
    const response = await fetch(at(url, input), init)
    const recorder = new TransformStream<Uint8Array, Uint8Array>({
      transform(chunk, output) {
        if (url === second) fromSecond += Buffer.from(chunk).toString()
        output.enqueue(chunk)
      },
    })
    return new Response(response.body?.pipeThrough(recorder, {signal}), response)
  }
  const watcher = connect(first, {fetch: routed, transport})
  const room = watcher.presence('room')
  await until('Ada', () => room.members.has('ada'))
  link.abort()
  await until('the watcher is disconnected', () => watcher.state.kind !== 'live')
  await join('bob')
  node = second
  link = new AbortController()
  await until('Bob', () => room.members.has('bob'))
  // Another topic makes a new stream take over.
  await watcher.subscribe('other', () => {}).ready
  await join('carl')
  await until('Carl', () => room.members.has('carl'))
  expect(ids(room.members)).toBe('ada,bob,carl')
  expect(fromSecond).toContain('"joined":[{"id":"bob"')
  expect(fromSecond).not.toContain('"members"')
})

test('no member appears to leave while nodes are killed', async () => {
  const nodes = await startNodes('--presence-grace', '15s')
  const url = nodes.map((node) => node.url)
  const watcher = connect(url)
  await createTopic(watcher, 'room', {}, {presence: true})
  const seen: string[] = []
  const room = watcher.presence('room', {onLeave: ({id}) => seen.push(id)})
  const users = ['ada', 'bob', 'carl', 'dan']
  for (const as of users) connect(url, {as}).subscribe('room', () => {})
  await until('all are there', () => room.members.size === users.length)
  for (const node of nodes)
    for await (const members of connect(node.url).presence('room')) if (members.size === users.length) break

  for (const node of nodes) {
    await node.kill()
    const others = connect(nodes.filter((other) => other !== node).map((other) => other.url))
    const everybody = others.presence('room')
    await everybody.ready
    expect(ids(everybody.members)).toBe(users.join())
    others.close()
    await node.run()
  }
  await until('the watcher is up to date', () => watcher.state.kind === 'live')
  expect([ids(room.members), seen]).toEqual([users.join(), []])
})

test.skipIf(noBrowser)('a component shows the members, over a stream shared between tabs', async () => {
  const url = await startRoom()
  const page = await openScript('tests/react/roster.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(url)})`)
  await waitForItems(page, 'me')
  const ada = connect(url, {as: 'ada'})
  ada.subscribe('room', () => {})
  await waitForItems(page, 'me', 'ada')
  ada.close()
  await waitForItems(page, 'me')
})

test('watching a topic that has no presence logs a warning', async () => {
  const client = connect(await startRoom())
  await createTopic(client, 'plain')
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  onTestFinished(() => warn.mockRestore())
  for (const topic of ['room', 'plain']) await client.presence(topic).ready
  expect(warn.mock.calls.flat().filter((text) => /presence/.test(text))).toEqual([
    'repl: plain has no presence in its settings',
  ])
})

test('a device with an older token does not bring its data back, on any node', async () => {
  const nodes = await startNodesWithAuth('--presence', '**')
  const tokenOf = (sub: string, data: string, ageSeconds = 0) => sign({subscribe: ['room'], data}, {sub, ageSeconds})
  const room = connect(
    nodes.map(({url}) => url),
    {token: tokenOf('watcher', '')},
  ).presence('room')
  const join = async (url: string, token: string): Promise<void> => {
    const {body} = await fetch(`${url}/sse?topic=room`, {headers: {Authorization: `Bearer ${token}`}})
    const reader = body?.getReader()
    onTestFinished(() => reader?.cancel())
  }
  await join(nodes[0]?.url ?? '', tokenOf('ada', 'busy'))
  await until('Ada', () => room.members.has('ada'))
  for (const {url, port} of nodes) {
    const headers = {Authorization: `Bearer ${tokenOf('ada', '')}`}
    await until(
      'Ada on this node',
      async () => (await (await fetch(`${url}/users/ada/presence`, {headers})).json()).online,
    )
    await join(url, tokenOf('ada', 'available', 300))
    // A node reports its members in the order of their arrival.
    await join(url, tokenOf(`guest${port}`, ''))
    await until('the next guest', () => room.members.has(`guest${port}`))
    expect(room.members.get('ada')?.data).toBe('busy')
  }
})
