// Live lists whose rows are published out of order.
import {expect, onTestFinished, test} from 'vitest'

import {createClient, watchRows, type Message} from '../src/index.js'
import {createRowTable} from '../src/lists/row-table.js'
import {createLatestPerTopicList} from '../src/react/message-list.js'
import {noBrowser, openScript, waitForItems} from './support/chromium.js'
import {FakeClock} from './support/clock.js'
import {startNode, until} from './support/cluster.js'

interface Job {
  readonly id: string
  readonly version: number | string
}

/** The version of a published job, or its deletion, or a deletion with this in place of a version. */
type Change = number | `${number}` | 'deleted' | {readonly deleted: unknown}

/** A connected list that has loaded version 5 of a job. */
async function openList(version?: (job: Job) => number | string) {
  const node = await startNode('--auto-create')
  const client = createClient({url: node.url, clock: new FakeClock()})
  onTestFinished(client.close)

  const loads: ((jobs: Job[]) => void)[] = []
  let rows: ReadonlyMap<string, Job> | undefined
  const list = watchRows<Job>(client, 'jobs', {
    load: () => new Promise((resolve) => loads.push(resolve)),
    version,
    onChange: (next) => (rows = next),
  })

  /** Returns the version that the list shows once the changes have arrived. */
  const publish = async (...changes: Change[]): Promise<unknown> => {
    for (const change of changes) {
      if (change === 'deleted') await node.publish('jobs', {value: {id: 'job'}, type: 'deleted'})
      else if (typeof change === 'object')
        await node.publish('jobs', {value: {id: 'job', version: change.deleted}, type: 'deleted'})
      else await node.publish('jobs', {value: {id: 'job', version: change}})
    }
    const marker = crypto.randomUUID()
    await node.publish('jobs', {value: {id: marker, version: 1}})
    await until('the changes', () => rows?.has(marker))
    return rows?.get('job')?.version
  }

  /** Returns the version that the list shows after a load, during which the changes have arrived. */
  const reload = async (loaded: number, changes: Change[]): Promise<unknown> => {
    list.reload?.()
    const finish = await until('a load', () => loads.shift())
    await publish(...changes)
    finish([{id: 'job', version: loaded}])
    return publish()
  }

  const finish = await until('the first load', () => loads.shift())
  finish([{id: 'job', version: 5}])
  await until('the rows', () => rows)
  return {publish, reload}
}

test('a list without `version` shows the row that was stored last', async () => {
  const {publish, reload} = await openList()
  expect(await publish(7, 6)).toBe(6)
  expect(await reload(9, [8, 7])).toBe(7)
})

test('a list ignores older versions of a row until the row is deleted', async () => {
  const {publish} = await openList((job) => job.version)
  expect(await publish(4)).toBe(5)
  expect(await publish(7, 6)).toBe(7)
  expect(await publish('deleted')).toBeUndefined()
  expect(await publish(1)).toBe(1)
})

test('a load replaces the versions, and changes during it apply unless they are older', async () => {
  const {reload} = await openList((job) => job.version)
  expect(await reload(7, [6])).toBe(7)
  expect(await reload(7, [9, 8])).toBe(9)
  // The database was restored.
  expect(await reload(5, [])).toBe(5)
  expect(await reload(2, [3])).toBe(3)
  expect(await reload(3, ['deleted', 2, 1])).toBe(2)
  expect(await reload(2, [3, 'deleted'])).toBeUndefined()
})

test('two strings of digits compare as exact integers', async () => {
  const {publish} = await openList((job) => job.version)
  expect(await publish('9', '10', '9')).toBe('10')
  expect(await publish('9007199254740993', '9007199254740992')).toBe('9007199254740993')
})

test.for([
  ['9', '10'],
  ['007', '8'],
  ['9007199254740992', '9007199254740993'],
  ['v10', 'v9'],
  ['10.0', '9.0'],
  ['', '0'],
  [9, '10'],
  ['2027-01-08T09:00:00Z', '2027-01-08T10:00:00Z'],
])('for the topics of a hook, version %j is older than %j', ([older, newer]) => {
  const list = createLatestPerTopicList([], (value) => value)
  for (const value of [older, newer, older]) list.add({topic: 'job', value} as Message)
  expect(list.list()[0]?.value).toBe(newer)
})

test('a deletion with a version blocks updates up to that version, in any order', async () => {
  const {publish} = await openList((job) => job.version)
  expect(await publish({deleted: 7}, 6, 7)).toBeUndefined()
  expect(await publish({deleted: 6}, 7)).toBeUndefined()
  expect(await publish(8)).toBe(8)
  expect(await publish({deleted: 7})).toBe(8)
  expect(await publish({deleted: '10'}, '9')).toBeUndefined()
})

test('a deletion blocks updates until the next load that began after it', async () => {
  const {publish, reload} = await openList((job) => job.version)
  expect(await reload(5, [{deleted: 6}, 6])).toBeUndefined()
  expect(await publish(6)).toBeUndefined()
  // The database was restored.
  expect(await reload(2, [])).toBe(2)
  expect(await publish(3)).toBe(3)
})

test.for<(job: Job) => number | string>([
  (job) => Number(job.version),
  (job) => String(job.version),
  (job) => job.version || 0,
  (job) => job.version.toString(),
])('a deletion without a version applies and blocks nothing, whatever `version` makes of it: %#', async (version) => {
  const {publish} = await openList(version)
  for (const deletion of ['deleted', {deleted: null}] as const) {
    expect(await publish(5, deletion)).toBeUndefined()
    expect(await publish(0)).toBe(0)
  }
})

interface Entry {
  readonly id: string
  readonly sys: {readonly id: string; readonly version?: number}
  readonly createdAt?: number
  readonly updatedAt?: number | null
}

/** Applies a deletion and then an update to a table with version 5, and returns its size after each. */
function deleteAndUpdate(version: (entry: Entry) => unknown, deleted: Entry, updated: Entry): number[] {
  const loaded = {id: '1', sys: {id: '1', version: 5}, updatedAt: 5}
  const table = createRowTable<Entry>([loaded], (entry) => entry.id, version as (entry: Entry) => number)
  return [deleted, updated].map((row) => {
    table.apply({id: '1', row, isDeletion: row === deleted, transaction: undefined})
    return table.rows.size
  })
}

test.for<(entry: Entry) => unknown>([
  (entry) => Number(entry.sys.version),
  (entry) => entry.sys.version ?? 0,
  (entry) => entry.updatedAt ?? entry.id,
  (entry) => `${entry.updatedAt}/${entry.id}`,
  (entry) => new Date(entry.updatedAt as number),
])('a key is no version, even if `version` reads it or the object around it: %#', (version) => {
  const key = {id: '1', sys: {id: '1'}}
  expect(deleteAndUpdate(version, key, {id: '1', sys: {id: '1', version: 1}, updatedAt: 1})).toEqual([0, 1])
})

test.for<(entry: Entry) => unknown>([(entry) => entry.sys.version, (entry) => entry.updatedAt ?? entry.createdAt])(
  'a version may be nested, or stand in for a null: %#',
  (version) => {
    const entry = {id: '1', sys: {id: '1', version: 6}, createdAt: 6, updatedAt: null}
    expect(deleteAndUpdate(version, entry, {...entry})).toEqual([0, 0])
  },
)

test('a list remembers only its last 10,000 deletions', () => {
  const table = createRowTable<Job>(
    [],
    (job) => job.id,
    (job) => job.version,
  )
  for (const isDeletion of [true, false]) {
    for (let n = 0; n <= 10_000; n++) {
      table.apply({id: `${n}`, row: {id: `${n}`, version: 1}, isDeletion, transaction: undefined})
    }
  }
  expect([...table.rows.keys()]).toEqual(['0'])
})

test.skipIf(noBrowser)('a hook ignores a lower version, but not an equal one', async () => {
  const node = await startNode('--auto-create')
  const page = await openScript('tests/react/jobs.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(node.url)})`)
  await waitForItems(page, 'done', 'queued')

  await node.publish('jobs', {value: {id: 1, version: 1, state: 'queued'}})
  await node.publish('jobs', {value: {id: 2, version: 1, state: 'running'}})
  await waitForItems(page, 'done', 'running')
})
