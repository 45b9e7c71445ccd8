// When a live list calls `load`, and which results it shows.
import {expect, onTestFinished, test} from 'vitest'

import {createClient, watchRows} from '../src/index.js'
import {noBrowser, openScript, waitForItems} from './support/chromium.js'
import {FakeClock} from './support/clock.js'
import {startNode, until, untilEqual} from './support/cluster.js'

/** A call of `load`, which the test completes. */
interface Load {
  readonly signal: AbortSignal
  finish(...ids: string[]): void
  finishAt(snapshot: string, ...ids: string[]): void
  fail(error: Error): void
}

/** A list whose time stands still, and whose requests wait for `connect`. */
async function openList() {
  const node = await startNode('--auto-create')
  const clock = new FakeClock()
  let connect!: () => void
  const connected = new Promise<void>((resolve) => (connect = resolve))
  const client = createClient({url: node.url, clock, fetch: (...args) => connected.then(() => fetch(...args))})
  onTestFinished(client.close)

  const loads: Load[] = []
  const shown: string[] = []
  const errors: unknown[] = []
  const list = watchRows<{id: string}>(client, 'orders', {
    load: (signal) =>
      new Promise((resolve, fail) =>
        loads.push({
          signal,
          fail,
          finish: (...ids) => resolve(ids.map((id) => ({id}))),
          finishAt: (snapshot, ...ids) => resolve({snapshot, rows: ids.map((id) => ({id}))}),
        }),
      ),
    onChange: (rows) => shown.push([...rows.keys()].join()),
    onLoadError: (error) => errors.push(error),
  })
  const load = (index: number): Promise<Load> => until(`load ${index}`, () => loads[index])
  const shows = (ids: string): Promise<unknown> => untilEqual('the rows', () => shown.at(-1), ids)
  return {node, clock, client, connect, list, loads, shown, errors, load, shows}
}

/** A connected list that has loaded the row `a`. */
async function openLiveList() {
  const page = await openList()
  page.connect()
  const first = await page.load(0)
  first.finish('a')
  await page.shows('a')
  return page
}

test.for([
  {delayMs: 300, count: 1},
  {delayMs: 2_500, count: 1},
  {delayMs: 5_000, count: 2},
])('a list whose stream opens after $delayMs ms has a load count of $count', async ({delayMs, count}) => {
  const {node, clock, client, connect, loads, load, shows} = await openList()
  clock.advance(delayMs)
  const first = await load(0)
  first.finish('a')
  await shows('a')

  connect()
  await until('a live stream', () => client.state.kind === 'live')
  await node.publish('orders', {value: {id: 'b'}})
  await shows('a,b')
  expect(loads).toHaveLength(count)
})

test('a reload keeps the old rows live until the new ones arrive, and undoes no removal', async () => {
  const {node, list, shown, load, shows} = await openLiveList()
  list.reload?.()
  const second = await load(1)
  await node.publish('orders', {value: {id: 'b'}})
  await node.publish('orders', {value: {id: 'spam'}, type: 'deleted'})
  await until('both changes', () => shown.length === 3)

  second.finish('old', 'spam', 'a')
  await shows('old,a,b')
  expect(shown).toEqual(['a', 'a,b', 'a,b', 'old,a,b'])
})

test('a reload aborts the load in progress, whose result is never shown', async () => {
  const {node, list, loads, shown, errors, load, shows} = await openLiveList()
  list.reload?.()
  const older = await load(1)
  list.reload?.()
  list.reload?.()
  const newer = await load(2)
  newer.finish('new')
  await shows('new')

  older.finish('old')
  await node.publish('orders', {value: {id: 'b'}})
  await shows('new,b')
  expect(shown).toEqual(['a', 'new', 'new,b'])
  expect(loads.map(({signal}) => signal.aborted)).toEqual([false, true, false])
  expect(errors).toEqual([])
})

test('a reload does not wait for the backoff of a failed load', async () => {
  const {list, errors, load, shows} = await openLiveList()
  list.reload?.()
  const failing = await load(1)
  failing.fail(new Error('invalid filter'))
  await until('the error', () => errors[0])

  list.reload?.()
  const next = await load(2)
  next.finish('b')
  await shows('b')
})

test('a list that receives null during every load shows each result', async () => {
  const {node, clock, shown, load, shows} = await openLiveList()
  await node.publish('orders', {value: null})
  for (const step of [1, 2, 3]) {
    const current = await load(step)
    await node.publish('orders', {value: null})
    await node.publish('orders', {value: {id: `published ${step}`}})
    await until('the change', () => shown.at(-1)?.endsWith(`published ${step}`))

    current.finish(`loaded ${step}`)
    await shows(`loaded ${step},published ${step}`)
    clock.advance(200)
  }
})

/** A message from the outbox's recipe. */
const from = (transaction: string, value: unknown) => ({value, headers: {'repl.transaction': transaction}})

test('a list skips the transactions that its snapshot includes, but never `null`', async () => {
  const {node, connect, shown, load, shows} = await openList()
  connect()
  const first = await load(0)
  first.finishAt('one/98:101:98,99', 'a')
  for (const id of ['9', '97', '99', '100', '101', '1000']) await node.publish('orders', from(`one/${id}`, {id}))
  await node.publish('orders', {value: {id: 'plain'}})
  await shows('a,99,101,1000,plain')
  expect(shown.join()).not.toMatch(/\b(9|97|100)\b/)

  await node.publish('orders', from('one/9', null))
  await load(1)
})

test('a list loads again for a change from another server, until the servers agree', async () => {
  const {node, clock, connect, loads, shown, load, shows} = await openList()
  connect()
  const first = await load(0)
  first.finishAt('old/50:50:', 'a')
  await shows('a')

  await node.publish('orders', from('new/7', {id: 'b'}))
  const second = await load(1)
  await node.publish('orders', from('old/60', {id: 'closed'}))
  await shows('a,closed')
  second.finishAt('new/8:8:', 'a', 'b')
  await shows('a,b')

  clock.advance(200)
  const third = await load(2)
  await node.publish('orders', from('new/8', {id: 'c'}))
  await shows('a,b,c')
  third.finishAt('new/8:8:', 'b')
  await shows('b,c')
  clock.advance(200)
  await node.publish('orders', from('new/9', {id: 'd'}))
  await shows('b,c,d')
  expect(shown).toEqual(['a', 'a,closed', 'a,b', 'a,b,c', 'b,c', 'b,c,d'])
  expect(loads).toHaveLength(3)
})

test.for(['50:50:', '', undefined])('a load with the snapshot %j fails, and names it', async (snapshot) => {
  const {list, errors, load} = await openLiveList()
  list.reload()
  const second = await load(1)
  second.finishAt(snapshot as string, 'b')
  expect(String(await until('the error', () => errors[0]))).toContain(`the snapshot is ${snapshot}`)
})

test.for(['unsubscribe', 'close'])('after %s, a list has no load and no timer', async (ending) => {
  const {clock, client, list, loads, load} = await openLiveList()
  list.reload?.()
  const pending = await load(1)
  if (ending === 'close') client.close()
  else list.unsubscribe()

  list.reload?.()
  await untilEqual('the timers', () => clock.timers, [])
  expect(pending.signal.aborted).toBe(true)
  expect(loads).toHaveLength(2)
})

test.skipIf(noBrowser)('a hook reloads with the state that was set together with the call, and only then', async () => {
  const node = await startNode('--auto-create')
  const page = await openScript('tests/react/paging.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(node.url)})`)
  await page.getByText('live').waitFor()
  await waitForItems(page, '3')

  await page.evaluate('limits.length = 0')
  await page.getByRole('button').click()
  await waitForItems(page, '1', '2', '3')
  await node.publish('orders', {value: {id: 1}, type: 'deleted'})
  await waitForItems(page, '2', '3')
  expect(await page.evaluate('limits')).toEqual([3])
})
