// Live lists whose rows are published out of order.
import {expect, onTestFinished, test} from 'vitest'

import {createClient, watchRows} from '../src/index.js'
import {noBrowser, openScript, waitForItems} from './support/chromium.js'
import {FakeClock} from './support/clock.js'
import {startNode, until} from './support/cluster.js'

interface Job {
  readonly id: string
  readonly version: number
}

/** The version of a published job, or its deletion. */
type Change = number | 'deleted'

/** A connected list that has loaded version 5 of a job. */
async function openList(version?: (job: Job) => number) {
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
  const publish = async (...changes: Change[]): Promise<number | undefined> => {
    for (const change of changes) {
      if (change === 'deleted') await node.publish('jobs', {value: {id: 'job'}, type: 'deleted'})
      else await node.publish('jobs', {value: {id: 'job', version: change}})
    }
    const marker = crypto.randomUUID()
    await node.publish('jobs', {value: {id: marker, version: 1}})
    await until('the changes', () => rows?.has(marker))
    return rows?.get('job')?.version
  }

  /** Returns the version that the list shows after a load, during which the changes have arrived. */
  const reload = async (loaded: number, changes: Change[]): Promise<number | undefined> => {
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

test.skipIf(noBrowser)('a hook ignores a lower version, but not an equal one', async () => {
  const node = await startNode('--auto-create')
  const page = await openScript('tests/react/jobs.tsx', 'start')
  await page.evaluate(`start(${JSON.stringify(node.url)})`)
  await waitForItems(page, 'done', 'queued')

  await node.publish('jobs', {value: {id: 1, version: 1, state: 'queued'}})
  await node.publish('jobs', {value: {id: 2, version: 1, state: 'running'}})
  await waitForItems(page, 'done', 'running')
})
