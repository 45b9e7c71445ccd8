import assert from 'node:assert/strict'

import {Broker} from '../browser/support/broker.js'
import {startTlsNode, writeCertificate} from '../browser/support/tls.js'
import {until} from '../browser/support/until.js'
import {publishBursts} from './support/bursts.js'
import {testInEachEngine} from './support/engines.js'
import {openReader, QUIET_NODE, startReaderSite} from './support/reader.js'

const CASES = {
  'a callback': {},
  'a loop': {options: {isLoop: true}},
  gzip: {options: {compress: true}},
  'HTTP/2': {hasTls: true},
  'HTTP/2 with gzip': {hasTls: true, options: {compress: true}},
  'a worker': {place: 'worker'},
  'a shared worker': {options: {isShared: true}},
  'a tab that owns the shared stream': {options: {isShared: true, worker: false}},
}

testInEachEngine('a busy page gets the last message of each burst without later bytes', async (t, browser) => {
  const site = await startReaderSite(t)
  for (const [name, {hasTls, options, place}] of Object.entries(CASES)) {
    await t.test(`with ${name}`, async (t) => {
      const node = await (hasTls ? startTlsNode(t, writeCertificate(t), ...QUIET_NODE) : Broker.start(t, ...QUIET_NODE))
      const reader = await openReader(browser, site, {url: node.url, transport: 'stream', busyMs: 30, ...options}, place)

      await publishBursts(t, (value) => node.publish('news', {value}), reader.waitForValues)
      assert.deepEqual(await reader.seen('errors'), [])
      await reader.tab.close()
    })
  }
})

testInEachEngine('a long stream stays live, and its user stays present', async (t, browser, engine) => {
  const node = await Broker.start(t, ...QUIET_NODE, '--presence-grace', '100ms')
  await node.send('POST', '/topics', {name: 'news', presence: true})
  const reader = await openReader(browser, await startReaderSite(t), {url: node.url, as: 'ada', transport: 'stream'})
  const members = async () => (await node.get('/topics/news/presence')).members
  const streamIds = new Set()
  await until('a member', async () => (await members()).length === 1)
  const before = {states: await reader.seen('states'), members: await members()}

  // 12 million characters, some of them outside of Latin-1 and of the Basic Multilingual Plane.
  const padding = `${'x'.repeat(96)}é€😀`.repeat(400)
  const values = []
  for (let number = 1; number <= 300; number++) {
    values.push(number)
    await node.publish('news', {value: {number, padding}})
    if (number % 20 > 0) continue

    await reader.waitForValues(values)
    for (const {id} of (await node.get('/streams')).streams) streamIds.add(id)
  }

  assert.deepEqual({states: await reader.seen('states'), members: await members()}, before)
  // Only WebKit needs new connections, to free the text of the old ones.
  assert.equal(streamIds.size >= 3, engine === 'WebKit', `streams: ${[...streamIds]}`)
})
