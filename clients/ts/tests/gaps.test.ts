import {once} from 'node:events'
import {createServer} from 'node:http'
import type {AddressInfo} from 'node:net'

import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {
  changeTopic,
  createClient,
  createTopic,
  deleteTopic,
  history,
  type Client,
  type Message,
  type SchemalessOptions,
} from '../src/index.js'
import {createForwardingList} from '../src/react/message-list.js'
import {createMessageStore} from '../src/react/message-store.js'
import {startNode, until} from './support/cluster.js'
import {startFirewall} from './support/firewall.js'

const GAP = {code: 'gap', message: expect.stringContaining('ignoreGaps')}

/** Starts a node whose topic `jobs` has had the values 0 to 5, and keeps the last `maxMessages`. */
async function startTrimmed(maxMessages = 3, options: Partial<SchemalessOptions> = {}) {
  const {url} = await startNode()
  const client = createClient({url, ...options})
  onTestFinished(client.close)
  await createTopic(client, 'jobs', {maxMessages})
  const ids = await publish(client, 0, 1, 2, 3, 4, 5)
  return {client, afterValue: (value: number) => ({after: ids[value] as string})}
}

async function publish(client: Client, ...values: number[]): Promise<string[]> {
  return (await Promise.all(values.map((value) => client.publish('jobs', value)))).map(({id}) => id)
}

/** Reads up to `count` values. An error becomes the last of them. */
async function read(messages: AsyncIterable<Message>, count = Infinity): Promise<unknown[]> {
  const values: unknown[] = []
  try {
    for await (const {value} of messages) if (values.push(value) === count) break
  } catch (error) {
    values.push(error)
  }
  return values
}

describe('a loop', () => {
  test('throws at a gap, and keeps its cursor before it', async () => {
    const {client, afterValue} = await startTrimmed()
    const jobs = client.subscribe('jobs', {from: afterValue(0)})
    await jobs.ready

    expect(await read(jobs, 1)).toMatchObject([{...GAP, cause: {reason: 'retention', topics: ['jobs']}}])
    expect(jobs.cursor).toBe(afterValue(0).after)
  })

  test('throws at a gap in a topic that has ended since', async () => {
    const {client, afterValue} = await startTrimmed()
    await client.publish('jobs', 6, {end: true})
    const jobs = client.subscribe('jobs', {from: afterValue(0)})
    await jobs.ready
    expect(await read(jobs)).toMatchObject([GAP])
  })

  test('starts at the earliest or the last messages of a trimmed topic', async () => {
    const {client} = await startTrimmed()
    for (const from of ['earliest', {last: 5}] as const) {
      expect(await read(client.subscribe('jobs', {from}), 3)).toEqual([3, 4, 5])
    }
  })

  test('continues in a topic that keeps no messages', async () => {
    const {client, afterValue} = await startTrimmed(0)
    const jobs = client.subscribe('jobs', {from: afterValue(0)})
    await jobs.ready
    await publish(client, 6)
    expect(await read(jobs, 1)).toEqual([6])
  })
})

test.for(['subscribe', 'history'])('%s continues if the program handles or ignores gaps', async (kind) => {
  const [ofClient, ofCall] = [vi.fn(), vi.fn()]
  for (const [options, onGap] of [[{ignoreGaps: true}], [{onGap: ofCall}], [{}, ofClient]] as const) {
    const {client, afterValue} = await startTrimmed(3, onGap && {onGap})
    const from = afterValue(0)
    const messages =
      kind === 'history' ? history(client, 'jobs', {...from, ...options}) : client.subscribe('jobs', {from, ...options})
    expect(await read(messages, 3)).toEqual([3, 4, 5])
  }
  for (const {mock} of [ofClient, ofCall]) expect(mock.calls).toMatchObject([[{reason: 'retention'}]])
})

test("a hook without onGap calls the client's", async () => {
  const onGap = vi.fn()
  const {client, afterValue} = await startTrimmed(3, {onGap})
  const list = createForwardingList(() => {})
  const store = createMessageStore(client, 'jobs', afterValue(0), list, false)
  onTestFinished(store.subscribe(() => {}))

  await until('the history', () => store.snapshot().isReady)
  expect(onGap).toHaveBeenCalledOnce()
})

describe('history', () => {
  test('throws only if messages after its cursor have expired', async () => {
    const {client, afterValue} = await startTrimmed()
    const readJobs = (options: object) => read(history(client, 'jobs', {pageSize: 2, ...options}))

    expect(await readJobs(afterValue(1))).toMatchObject([GAP])
    expect(await readJobs({...afterValue(1), reverse: true})).toMatchObject([5, 4, 3, GAP])
    expect(await readJobs(afterValue(2))).toEqual([3, 4, 5])
    expect(await readJobs({...afterValue(2), reverse: true})).toEqual([5, 4, 3])
    expect(await readJobs({})).toEqual([3, 4, 5])

    await changeTopic(client, 'jobs', {maxMessages: 0})
    expect(await readJobs(afterValue(1))).toEqual([])
  })

  test.for(['expire', 'are deleted'])('throws if messages %s between two pages', async (cause) => {
    const {client} = await startTrimmed()
    const jobs = history(client, 'jobs', {pageSize: 1})
    await jobs.next()

    if (cause === 'are deleted') {
      await deleteTopic(client, 'jobs')
      await createTopic(client, 'jobs')
    } else {
      await publish(client, 6, 7)
    }
    expect(await read(jobs)).toMatchObject([GAP])
  })

  test('opens no stream while the topic reaches back to its cursor', async () => {
    const gateway = await startFirewall(
      (await startNode('--auto-create')).url,
      ({url}) => url?.startsWith('/sse') && 404,
    )
    const client = createClient({url: gateway.url})
    const [after = ''] = await publish(client, 0, 1, 2)

    expect(await read(history(client, 'jobs', {after}))).toEqual([1, 2])
    expect(gateway.rejections).toBe(0)
  })

  test.for(['jobs*', 'jobs:*'])('takes the name %s literally', async (topic) => {
    const client = createClient({url: (await startNode('--auto-create', '--max-messages', '1')).url})
    const {id: after} = await client.publish(topic, 0)
    await Promise.all([0, 1].map((value) => client.publish('jobs:other', value)))

    await client.publish(topic, 1)
    expect(await read(history(client, topic, {after}))).toEqual([1])
    await client.publish(topic, 2)
    expect(await read(history(client, topic, {after}))).toMatchObject([GAP])
  })

  test('works with a session check that reads the topic from the URL', async () => {
    const application = createServer(({headers}, response) => {
      const topics = /(?:\/topics\/|topic=)(\w+)/.exec(`${headers['x-original-uri']}`)?.slice(1)
      const repl = {publish: topics, subscribe: topics}
      response.end(JSON.stringify({sub: 'ada', exp: Date.now() / 1_000 + 300, repl}))
    })
    await once(application.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => application.close().closeAllConnections())
    const authUrl = `http://127.0.0.1:${(application.address() as AddressInfo).port}`
    const auth = ['--auth-url', authUrl, '--auth-header', 'X-Original-URI']
    const node = await startNode('--auto-create', '--max-messages', '1', ...auth)
    const proxy = await startFirewall(node.url, ({headers, url}) => void (headers['x-original-uri'] = url))
    const client = createClient({url: proxy.url})
    const [first = '', second = ''] = await publish(client, 0, 1, 2)

    expect(await read(history(client, 'jobs', {after: second}))).toEqual([2])
    expect(await read(history(client, 'jobs', {after: first}))).toMatchObject([GAP])
  })
})
