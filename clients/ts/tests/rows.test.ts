// For a longer run: ROWS=1000000 clients/ts/run rows -t 'come and go'
import {expect, onTestFinished, test, vi} from 'vitest'

import {changeTopic, createClient, createTopic, getTopic, watchRows} from '../src/index.js'
import {noBrowser, openScript, waitForItems, waitForText} from './support/chromium.js'
import {startNode, until, untilEqual, WAIT_TIMEOUT_MS, type Broker} from './support/cluster.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

const ROWS = Number(process.env['ROWS'] ?? 5_000)

interface Order {
  readonly id: number
  readonly state: string
}

/** A table, a backend that publishes its changes, and a list of it. */
function openShop({url}: Broker, key?: (order: Order) => number) {
  const backend = createClient({url})
  const client = createClient({
    url,
    backoffMaxMs: 200,
    fetch: (...args): Promise<Response> => (shop.isOffline ? Promise.reject(new TypeError('offline')) : fetch(...args)),
  })
  const table = new Map<number, Order>([[1, {id: 1, state: 'paid'}]])
  const shop = {
    backend,
    table,
    isOffline: false,
    shown: undefined as ReadonlyMap<string, Order> | undefined,
    errors: [] as unknown[],
    /** Each runs in one of the next loads, after it has read the table. */
    duringLoads: [] as (() => Promise<unknown>)[],
    put(id: number, state: string) {
      table.set(id, {id, state})
      return backend.publish('orders', {id, state})
    },
    remove(id: number) {
      table.delete(id)
      return backend.publish('orders', {id}, {type: 'deleted'})
    },
    isEqual: (): Promise<void> =>
      expect
        .poll(() => shop.shown, {timeout: WAIT_TIMEOUT_MS})
        .toEqual(new Map([...table].map(([id, order]) => [`${id}`, order]))),
    isLive: (): Promise<unknown> => until('a live list', () => client.state.kind === 'live' && shop.shown),
  }
  const list = watchRows(client, 'orders', {
    key,
    async load() {
      const rows = [...table.values()]
      await shop.duringLoads.shift()?.()
      return rows
    },
    onChange: (rows) => (shop.shown = rows),
    onError: (error) => shop.errors.push(error),
    onLoadError: (error) => shop.errors.push(error),
  })
  onTestFinished(list.unsubscribe)
  return shop
}

async function openLiveShop(...args: string[]) {
  const shop = openShop(await startNode('--auto-create', ...args))
  await shop.isLive()
  return shop
}

test('a slow load undoes no insert, update or delete that arrives meanwhile', async () => {
  const shop = await openLiveShop()
  await shop.put(2, 'paid')
  shop.table.set(9, {id: 9, state: 'only in the load'})
  shop.duringLoads.push(async () => {
    await Promise.all([shop.put(1, 'sent'), shop.remove(2), shop.put(3, 'paid')])
    await until('the changes', () => shop.shown?.has('3'))
  })
  await shop.backend.publish('orders', null)
  await until('the end of the load', () => shop.shown?.has('9'))
  await shop.isEqual()
})

test('a load is repeated if it fails, or is outdated before it ends', async () => {
  const shop = await openLiveShop()
  shop.duringLoads.push(
    () => Promise.reject(new Error('no database')),
    async () => {
      shop.table.delete(1)
      await Promise.all([shop.backend.publish('orders', null), shop.put(2, 'paid')])
      await until('the change', () => shop.shown?.has('2'))
    },
  )
  await shop.backend.publish('orders', null)
  await until('the second load', () => shop.table.has(2))
  await shop.isEqual()
  expect(shop.errors).toEqual([new Error('no database')])
})

test('rows stay when their idle topic expires, and later changes arrive', async () => {
  const shop = await openLiveShop('--key-max-age', '1s')
  await shop.put(2, 'paid')
  await changeTopic(shop.backend, 'orders', {}, {expireAfterSeconds: 1})
  await until('the expiry', async () => !(await getTopic(shop.backend, 'orders')))
  await shop.put(3, 'paid')
  await shop.isEqual()
})

test('a key matches as a number and as a string, and a list whose topic ends says so', async () => {
  const shop = await openLiveShop()
  shop.table.delete(1)
  await shop.backend.publish('orders', {id: '1'}, {type: 'deleted'})
  await shop.isEqual()
  await shop.backend.publish('orders', null, {end: true})
  expect(await until('an error', () => shop.errors[0])).toMatchObject({code: 'topic-ended'})
})

test.for([undefined, ({id}: Order) => id])('a value that is no row makes the list load again: key %#', async (key) => {
  const shop = openShop(await startNode('--auto-create'), key)
  await shop.isLive()
  shop.table.delete(1)
  await shop.backend.publish('orders', 1, {type: 'deleted'})
  await shop.isEqual()
})

test('a list loads without a broker, and catches up when it is back', async () => {
  const node = await startNode('--auto-create')
  await node.kill()
  const shop = openShop(node)
  await shop.isEqual()
  shop.table.delete(1)
  await node.run()
  await shop.isEqual()
})

test('a list that has missed a deletion loads again', async () => {
  const node = await startNode()
  const shop = openShop(node)
  await createTopic(shop.backend, 'orders', {maxMessages: 1})
  await shop.isLive()
  shop.isOffline = true
  await node.kill()
  await node.run()
  await Promise.all([shop.remove(1), shop.put(2, 'paid')])
  shop.isOffline = false
  await shop.isEqual()
})

test('rows that come and go leave nothing behind', {timeout: WAIT_TIMEOUT_MS + ROWS}, async () => {
  const shop = await openLiveShop()
  const OPEN = 500
  for (let first = 0; first < ROWS; first += OPEN) {
    const ids = Array.from({length: OPEN}, (_, n) => first + n)
    await Promise.all(ids.flatMap((id) => [shop.put(id, 'paid'), shop.remove(id - OPEN)]))
  }
  await shop.isEqual()
  expect(shop.shown?.size).toBe(OPEN)
  expect((await getTopic(shop.backend, 'orders'))?.messages).toBe(1_000)
})

test.skipIf(noBrowser)('hooks for rows and events follow their user, and throw nothing that they return', async () => {
  const node = await startNodeWithAuth()
  const backend = writer(node)
  const session = {sub: 'ada', subscribe: ['orders', 'bell']}
  let isDatabaseUp = false
  const table = ['first']
  const page = await openScript('tests/react/rows.tsx', 'start')
  const uncaught: Error[] = []
  page.on('pageerror', (error) => uncaught.push(error))
  await page.exposeFunction('fetchToken', () => sign({subscribe: session.subscribe}, session))
  await page.exposeFunction('fetchRows', () => isDatabaseUp && [session.sub, ...table].map((name) => ({name})))
  await page.evaluate(`start(${JSON.stringify(node.url)})`)
  await waitForText(page, '#orders', 'Error: no database')
  await waitForItems(page, 'initial')
  isDatabaseUp = true
  await waitForText(page, '#orders', 'ready')
  await waitForText(page, '#bell', 'ready')

  table.push('second')
  await backend.publish('orders', {name: 'second'})
  await waitForItems(page, 'ada', 'first', 'second')
  for (const count of ['1', '2']) {
    await backend.publish('bell', 'ring')
    await waitForText(page, '#rings', count)
  }

  session.sub = 'bob'
  isDatabaseUp = false
  await page.evaluate('refresh()')
  await waitForItems(page)
  isDatabaseUp = true
  await waitForItems(page, 'bob', 'first', 'second')
  session.subscribe = ['news']
  await page.evaluate('refresh()')
  for (const id of ['#orders', '#bell']) await waitForText(page, id, 'forbidden')
  await waitForItems(page)
  expect(uncaught).toEqual([])
})

test.each([
  ['its id', undefined],
  ['a key made of its id', ({id}: {id: unknown}): string => `order ${id}`],
])('a row is never identified by %s if that is rounded', async (_, key) => {
  const client = createClient({url: (await startNode('--auto-create')).url, backoffMaxMs: 20})
  const ids = ['1870000000000000001', '1870000000000000002']
  let table: {id: unknown}[] = ids.map((id) => ({id: Number(id)}))
  let [shown, error]: unknown[] = []
  const list = watchRows(client, 'orders', {
    key,
    load: () => table,
    onChange: (rows) => (shown = [...rows.values()]),
    onLoadError: (cause) => (error = cause),
  })
  onTestFinished(list.unsubscribe)
  await until('the error', () => `${error}`.includes('may be rounded'))
  expect(shown).toBeUndefined()

  table = ids.map((id) => ({id}))
  await untilEqual('ids as text', () => shown, table)
  await client.subscribe('orders', () => {}).ready
  table = table.slice(1)
  await client.publish('orders', {id: Number(ids[0])}, {type: 'deleted'})
  await untilEqual('the other row', () => shown, table)
})

test('a message that is not a row logs one warning, unless it is null', async () => {
  const shop = await openLiveShop()
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  onTestFinished(() => warn.mockRestore())
  for (const [id, value, warnings] of [
    [2, null, 0],
    [3, {typing: 'bob'}, 1],
    [4, {typing: 'eve'}, 1],
  ] as const) {
    shop.table.set(id, {id, state: 'only in the load'})
    await shop.backend.publish('orders', value)
    await shop.isEqual()
    await untilEqual('the warnings', () => warn.mock.calls.filter(([text]) => /not a row/.test(text)).length, warnings)
  }
})
