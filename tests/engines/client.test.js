import assert from 'node:assert/strict'

import {Broker, leaderOf, startCluster} from '../browser/support/broker.js'
import {until, untilEqual} from '../browser/support/until.js'
import {testInEachEngine} from './support/engines.js'
import {openReader, QUIET_NODE, startReaderSite} from './support/reader.js'

const SHARING = {'a shared worker': {isShared: true}, 'one of them': {isShared: true, worker: false}}

const streamIds = async (node) => (await node.get('/streams')).streams.map(({id}) => id)

testInEachEngine('a page whose node is the leader, and is killed, misses and repeats nothing', async (t, browser) => {
  const nodes = await startCluster(t, ...QUIET_NODE)
  const leader = await until('a leader', () => leaderOf(nodes))
  const survivor = nodes.find((node) => node !== leader)
  const reader = await openReader(browser, await startReaderSite(t), {url: leader.url})
  await leader.publish('news', {value: 1})
  await reader.waitForValues([1])
  // The client has learned the other nodes once it has finished this request.
  await until('the list of nodes', () =>
    reader.tab.evaluate(() => performance.getEntriesByType('resource').some(({name}) => name.endsWith('/cluster'))),
  )

  await leader.kill()
  await until('a publish at the new leader', () => survivor.publish('news', {value: 2}, {'Idempotency-Key': '2'}).catch(() => false))
  await reader.tab.evaluate(() => window.client.publish('news', 3))
  await reader.waitForValues([1, 2, 3])
})

for (const [owner, options] of Object.entries(SHARING)) {
  testInEachEngine(`tabs share one stream through ${owner}, also after going online and closing one`, async (t, browser) => {
    const node = await Broker.start(t, ...QUIET_NODE)
    const site = await startReaderSite(t)
    const first = await openReader(browser, site, {url: node.url, ...options})
    const second = await openReader(browser, site, {url: node.url, ...options})
    await node.publish('news', {value: 1})
    await first.waitForValues([1])
    await second.waitForValues([1])
    const before = await streamIds(node)
    assert.equal(before.length, 1)

    await second.tab.evaluate(() => dispatchEvent(new Event('online')))
    await untilEqual('a new stream', async () => (await streamIds(node)).map((id) => before.includes(id)), [false])

    await first.tab.close()
    await node.publish('news', {value: 2})
    await second.waitForValues([1, 2])
    assert.deepEqual(await second.seen('errors'), [])
  })
}

testInEachEngine('a shared client works in a frame that may not use storage', async (t, browser) => {
  const node = await Broker.start(t, ...QUIET_NODE, '--cors-origin', '*', '--insecure')
  const reader = await openReader(browser, await startReaderSite(t), {url: node.url, isShared: true}, 'sandbox')
  await node.publish('news', {value: 1})
  await reader.waitForValues([1])
  assert.deepEqual(await reader.seen('errors'), [])
})
