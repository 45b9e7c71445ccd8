import type {Page} from 'playwright-core'
import {renderToString} from 'react-dom/server'
import {expect, onTestFinished, test, vi} from 'vitest'

import {
  createClient,
  createTopic,
  deleteTopic,
  getCursor,
  getTopic,
  type Client,
  type Message,
  type SubscribeOptions,
} from '../src/index.js'
import {
  ReplProvider,
  useConnection,
  useNow,
  usePresence,
  useRows,
  useSubscription,
  useTopic,
  useTopics,
} from '../src/react/index.js'
import {createMessageStore} from '../src/react/message-store.js'
import {createRecentList, createLatestPerTopicList} from '../src/react/message-list.js'
import {bundle} from './support/bundle.js'
import {Chromium, noBrowser, openScript, waitForItems, waitForText} from './support/chromium.js'
import {startNode, until} from './support/cluster.js'
import {assertMaxIterations} from './support/iterations.js'

function TopicSummary() {
  const {messages, isReady} = useTopic('a')
  return <p>{`${useConnection().kind}, ${messages.length} messages, ready: ${isReady}`}</p>
}

test('no hook reads the clock on a server, where Next.js forbids it', () => {
  const client = createClient({url: 'http://127.0.0.1:9'})
  const from = {since: new Date(0)}
  function Hooks() {
    useTopic('a', {from})
    useTopics({match: '*'})
    useSubscription('a', () => {})
    useRows('a', {load: () => []})
    usePresence('a')
    return useNow()
  }
  const now = vi.spyOn(Date, 'now')
  onTestFinished(() => now.mockRestore())
  const html = renderToString(
    <ReplProvider client={client}>
      <Hooks />
    </ReplProvider>,
  )
  expect([html, now.mock.calls]).toEqual(['0', []])
})

test('rendering on a server opens no connection, and shows an empty topic', () => {
  const fetch = () => Promise.reject(new Error('unexpected request'))
  const client = createClient({url: 'http://127.0.0.1:9', fetch})
  const html = renderToString(<ReplProvider client={client}>{<TopicSummary />}</ReplProvider>)
  expect(html).toBe('<p>idle, 0 messages, ready: false</p>')
  expect(() => renderToString(<TopicSummary />)).toThrow('no ReplProvider')
})

test.skipIf(noBrowser)('a component in strict mode shows the last messages of its topic, once', async () => {
  const node = await startNode('--auto-create')
  const client = createClient({url: node.url})
  onTestFinished(() => client.close())
  for (let n = 0; n < 5; n++) await client.publish('a', n)
  await client.publish('b', 'first')
  const page = await openScript('tests/react/page.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(node.url)})`)

  await waitForItems(page, '2', '3', '4')
  await waitForText(page, '#ready', 'true')
  await waitForText(page, '#state', 'live')
  await client.publish('a', 5)
  await waitForItems(page, '3', '4', '5')

  await page.evaluate("setTopic('b')")
  await waitForItems(page, 'first')
  await page.click('#publish', {force: true, noWaitAfter: true})
  await waitForItems(page, 'first', 'from b')
  await until('one stream, of one topic', async () => {
    const subscribers = await Promise.all(['a', 'b'].map(async (topic) => (await getTopic(client, topic))?.subscribers))
    return subscribers.join() === '0,1'
  })
  await page.evaluate('setTopic(undefined)')
  await waitForText(page, '#state', 'idle')
})

test.skipIf(noBrowser)('a component that keeps more than 1,000 messages starts with all of them', async () => {
  const {url} = await startNode()
  const client = createClient({url})
  await createTopic(client, 'a', {maxMessages: 10_000})
  await Promise.all(Array.from({length: 1_500}, (_, n) => client.publish('a', n)))
  const page = await openScript('tests/react/page.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(url)}, 1200)`)
  await waitForItems(page, ...Array.from({length: 1_200}, (_, n) => `${300 + n}`))
})

test.skipIf(noBrowser)('a component keeps the history that it asked for, until its topic is deleted', async () => {
  const {url} = await startNode('--auto-create')
  const client = createClient({url})
  for (const topic of ['whole', 'last', 'limited', 'recent'])
    await Promise.all(Array.from({length: 150}, (_, n) => client.publish(topic, n)))
  const page = await openScript('tests/react/keep.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(url)})`)
  await waitForItems(page, '0', '30', '50', '50')

  await client.publish('recent', 150)
  await waitForItems(page, '0', '30', '50', '51')

  await deleteTopic(client, 'whole')
  await waitForItems(page, 'undefined', '30', '50', '51')
})

function Orders({initial}: {initial: readonly {topic: string; value: string}[]}) {
  const {messages, byTopic, isReady} = useTopics<{'orders:*': string}>({match: 'orders:*'}, {initial})
  return <p>{`${messages.map(({value}) => value)}, ${byTopic.get('orders:1')?.value}, ready: ${isReady}`}</p>
}

test('rendering on a server shows the initial values', () => {
  const client = createClient({url: 'http://127.0.0.1:9', fetch: () => Promise.reject(new Error('unexpected request'))})
  const initial = [
    {topic: 'orders:2', value: 'sent'},
    {topic: 'orders:1', value: 'paid'},
  ]
  const html = renderToString(<ReplProvider client={client}>{<Orders initial={initial} />}</ReplProvider>)
  expect(html).toBe('<p>paid,sent, paid, ready: false</p>')
})

/** A client of a broker whose orders have versions, and a page that shows them. */
async function openOrders(): Promise<{
  client: Client
  publish: (id: number, version: number, state: string) => Promise<unknown>
  /** `options` may be source code. */
  open: (options?: object | string) => Promise<Page>
}> {
  const node = await startNode('--auto-create')
  const client = createClient({url: node.url})
  onTestFinished(() => client.close())
  return {
    client,
    publish: (id, version, state) => client.publish(`orders:${id}`, {version, state}),
    async open(options) {
      const page = await openScript('tests/react/topics.tsx', 'start')
      const source = typeof options === 'string' ? options : JSON.stringify(options)
      await page.evaluate(`start(${JSON.stringify(node.url)}, ${source})`)
      return page
    },
  }
}

test.skipIf(noBrowser)('with `latest`, a component shows the newest values, and drops a deleted topic', async () => {
  const {client, publish, open} = await openOrders()
  await publish(1, 1, 'paid')
  await publish(1, 2, 'sent')
  const page = await open('{latest: true}')
  await waitForItems(page, 'orders:1 sent')

  await publish(2, 1, 'paid')
  await deleteTopic(client, 'orders:1')
  await waitForItems(page, 'orders:2 paid')
})

test.skipIf(noBrowser)(
  'a component shows the latest message of each topic that matches, in a stable order',
  async () => {
    const {client, publish, open} = await openOrders()
    for (const id of [3, 1, 2]) await publish(id, 1, 'paid')
    await publish(3, 2, 'sent')
    const page = await open()
    await waitForItems(page, 'orders:1 paid', 'orders:2 paid', 'orders:3 sent')
    expect(await page.evaluate('rendered')).toEqual([0, 3])
    await waitForText(page, '#ready', 'true')

    await publish(1, 3, 'sent')
    await publish(1, 2, 'packed')
    await publish(0, 1, 'paid')
    await waitForItems(page, 'orders:0 paid', 'orders:1 sent', 'orders:2 paid', 'orders:3 sent')
    expect(await page.textContent('#first')).toBe('sent')
    await deleteTopic(client, 'orders:1')
    await waitForItems(page, 'orders:0 paid', 'orders:2 paid', 'orders:3 sent')
    // A new topic of the same name starts again.
    await publish(1, 1, 'new')
    await waitForItems(page, 'orders:0 paid', 'orders:1 new', 'orders:2 paid', 'orders:3 sent')

    await client.publish('users:1', {version: 1, state: 'here'})
    await page.evaluate("setMatch('users:*')")
    await waitForItems(page, 'users:1 here')
    await page.evaluate('setMatch(undefined)')
    await until('no stream', async () => (await getTopic(client, 'users:1'))?.subscribers === 0)
  },
)

test.skipIf(noBrowser)('a component starts with rows of a database, and continues after a cursor', async () => {
  const {client, publish, open} = await openOrders()
  await publish(1, 1, 'paid')
  const after = await getCursor(client)
  // The database is read between the second and the third of these.
  await publish(2, 1, 'paid')
  await publish(2, 2, 'packed')
  const row = (id: number, version: number, state: string) => ({topic: `orders:${id}`, value: {version, state}})
  const initial = [row(1, 5, 'old'), row(2, 3, 'sent'), row(3, 1, 'paid')]
  const page = await open({from: {after}, initial})
  await waitForText(page, '#ready', 'true')
  await waitForItems(page, 'orders:1 old', 'orders:2 sent', 'orders:3 paid')
  await publish(2, 3, 'sent again')
  await waitForItems(page, 'orders:1 old', 'orders:2 sent again', 'orders:3 paid')
  expect(await page.textContent('#gap')).toBe('')
})

test('a component that is hidden several times continues after the last message', () => {
  const starts: unknown[] = []
  // Only the first subscription gets a message.
  const subscribe = (_: unknown, __: unknown, {from}: SubscribeOptions) => {
    starts.push(from)
    return {ready: Promise.resolve(), cursor: starts.length === 1 ? 'aaaaaaaa-7' : undefined, unsubscribe() {}}
  }
  const client = {subscribe} as unknown as Client
  const store = createMessageStore(client, 'news', {last: 100}, createRecentList(100), false)
  for (let n = 0; n < 3; n++) store.subscribe(() => {})()
  expect(starts).toEqual([{last: 100}, {after: 'aaaaaaaa-7'}, {after: 'aaaaaaaa-7'}])
})

test('an update does not scan all topics, and updates within a tick render once', async () => {
  const [TOPICS, CHANGES] = [100_000, 100]
  let position = 0
  const next = (n: number): Message => ({
    id: `aaaaaaaa-${++position}`,
    topic: `orders:${n}`,
    seq: position,
    value: position,
    headers: {},
    createdAt: '2026-01-01T00:00:00.000Z',
  })
  let receive!: (message: Message) => void
  const subscribe = (_: unknown, handler: typeof receive) => {
    receive = handler
    return {ready: Promise.resolve(), cursor: undefined, unsubscribe() {}}
  }
  const client = {subscribe} as unknown as Client
  const store = createMessageStore(client, {match: 'orders:*'}, {last: 1}, createLatestPerTopicList([]), true)
  const views = new Set<unknown>()
  store.subscribe(() => views.add(store.snapshot()))
  assertMaxIterations(TOPICS, () => {
    for (let n = 0; n < TOPICS; n++) receive(next(n))
  })
  await until('all topics', () => store.snapshot().messages.length === TOPICS)
  expect(views.size).toBe(1)

  const before = store.snapshot().messages
  assertMaxIterations(2 * TOPICS, () => {
    for (let n = 0; n < CHANGES; n++) receive(next(n))
    store.snapshot()
  })
  expect(store.snapshot().messages.filter((message, n) => message !== before[n])).toHaveLength(CHANGES)
})

test.skipIf(noBrowser).each([false, true])(
  'a component shows the time since the last message, with a wrong clock too (shared: %s)',
  async (isShared) => {
    const node = await startNode('--auto-create')
    const client = createClient({url: node.url})
    onTestFinished(() => client.close())
    await client.publish('answer', 'The last words')
    const page = await (await Chromium.start({})).open()
    // Pages of another origin can't read the time of a response.
    await page.goto(`${node.url}/livez`)
    await page.evaluate('Date.now = ((now) => () => now() + 3_600_000)(Date.now)')
    await page.addScriptTag({content: await bundle('tests/react/time-since-last-message.tsx'), type: 'module'})
    await page.waitForFunction('globalThis.start')
    await page.evaluate(`start(${JSON.stringify(node.url)}, ${isShared})`)
    await page.waitForFunction(() => {
      const seconds = Number(document.querySelector('#seconds')?.textContent)
      return seconds >= 2 && seconds < 1_000
    })
  },
)
