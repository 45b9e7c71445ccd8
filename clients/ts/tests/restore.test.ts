// What a client shows after the broker has gone back to a backup, while the application's database has not.
import {execFile} from 'node:child_process'
import {cpSync, renameSync, rmSync, statSync} from 'node:fs'
import {promisify} from 'node:util'

import {expect, onTestFinished, test} from 'vitest'

import {createClient, createTopic, watchRows} from '../src/index.js'
import {noBrowser, openScript} from './support/chromium.js'
import {collect, values} from './support/client.js'
import {Balancer, currentTest, startNode, until, untilEqual, WAIT_TIMEOUT_MS, type Broker} from './support/cluster.js'

/** Saves a backup, and returns a function that restores it. */
async function backUp(node: Broker): Promise<() => Promise<void>> {
  const run = (command: string): Promise<unknown> =>
    promisify(execFile)(node.program, ['backup', command, `${node.dataDir}.backup`, '--data-dir', node.dataDir])

  await run('save')
  return async () => {
    await node.kill()
    rmSync(node.dataDir, {recursive: true})
    await run('restore')
    await node.run()
  }
}

test.for(['stream', 'polling'] as const)('a live list never shows the replay of a backup: %s', async (transport) => {
  const node = await startNode('--auto-create')
  const client = createClient({url: node.url, backoffMaxMs: 200, transport})
  onTestFinished(client.close)
  await client.publish('orders', {id: 'spam'})
  const restore = await backUp(node)
  await client.publish('orders', {id: 'spam'}, {type: 'deleted'})

  let table = [{id: 'a'}]
  const shown: string[] = []
  watchRows(client, 'orders', {load: () => table, onChange: (rows) => shown.push([...rows.keys()].join())})
  const plain = collect(client, 'orders')
  await until('a live list', () => client.state.kind === 'live' && shown.at(-1) === 'a')

  table = [{id: 'b'}]
  await restore()
  await until('another load', () => shown.at(-1)?.includes('b'))
  expect(shown.join()).not.toContain('spam')
  table.push({id: 'c'})
  await node.publish('orders', {value: {id: 'c'}})
  await untilEqual('the rows', () => shown.at(-1), 'b,c')
  await untilEqual('the replay', () => values(plain), [{id: 'spam'}, {id: 'c'}])
  expect(plain.gaps).toMatchObject([{reason: 'epoch'}])
})

test('a client that was idle while a volume was rolled back gets the messages that reuse its cursors', async () => {
  const node = await startNode('--auto-create')
  const client = createClient({url: node.url})
  onTestFinished(client.close)
  const snapshot = `${node.dataDir}.snapshot`
  await node.publish('jobs', {value: 'saved'})
  await node.kill()
  cpSync(node.dataDir, snapshot, {recursive: true, filter: (path) => !statSync(path).isSocket()})
  await node.run()

  await node.publish('jobs', {value: 'lost'})
  const earlier = client.subscribe('jobs', {from: 'earliest'})
  await earlier.ready
  earlier.unsubscribe()

  await node.kill()
  rmSync(node.dataDir, {recursive: true})
  renameSync(snapshot, node.dataDir)
  await node.run()

  const opening = collect(client, 'jobs')
  await until('a live stream', () => client.state.kind === 'live')
  const joining = collect(client, 'jobs')
  for (const value of [1, 2]) await node.publish('jobs', {value})
  for (const jobs of [opening, joining]) {
    await until('the last job', () => values(jobs).includes(2))
    expect(values(jobs)).toEqual([1, 2])
  }
})

test.skipIf(noBrowser).for([false, true])(
  'hooks show nothing stale and nothing twice (shared: %s)',
  async (isShared) => {
    const node = await startNode('--auto-create')
    const network = await Balancer.start(currentTest(), [node])
    const backend = createClient({url: node.url, as: 'ada'})
    onTestFinished(backend.close)
    await createTopic(backend, 'room', {}, {presence: true})
    const {id: after} = await backend.publish('chat', 'earlier')
    await backend.publish('orders', {id: 'spam'})
    await backend.publish('stock:1', 1)

    const page = await openScript('tests/react/restore.tsx', 'start')
    const shows = (state: object): Promise<void> =>
      expect
        .poll(async () => JSON.parse(`${await page.textContent('main')}`), {timeout: WAIT_TIMEOUT_MS})
        .toMatchObject(state)
    await page.exposeFunction('fetchRows', () => [{id: 'a'}])
    await page.evaluate(`start(...${JSON.stringify([network.url, after, isShared])})`)
    await shows({recent: 'earlier'})
    await backend.publish('chat', 'saved')
    const restore = await backUp(node)

    await backend.publish('chat', 'lost')
    await backend.publish('orders', {id: 'spam'}, {type: 'deleted'})
    await backend.publish('stock:0', 3)
    await backend.publish('stock:1', 5)
    await backend.publish('stock:2', 7)
    backend.subscribe('room', () => {})
    await shows({recent: 'earlier,saved,lost', fromNow: 'saved,lost', latest: '3,5,7', rows: 'a', members: 'ada'})

    network.goOffline()
    backend.close()
    await restore()
    await node.publish('chat', {value: 'new'})
    await node.publish('stock:1', {value: 2})
    network.goOnline()
    await shows({
      events: 'saved,lost,earlier,saved,new',
      recent: 'earlier,saved,new',
      fromNow: 'saved,new',
      fromCursor: 'saved,new',
      latest: '0,2',
      rows: 'a',
      members: '',
      gaps: ['epoch', 'epoch', 'epoch'],
    })
  },
)
