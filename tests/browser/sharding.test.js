import assert from 'node:assert/strict'
import {once} from 'node:events'
import {mkdtempSync, rmSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {createApp} from '../../examples/sharding/app.js'
import {Demo} from '../../examples/sharding/demo.js'
import {Operator} from '../../examples/sharding/operator.js'
import {CHANNELS, sampleMessages} from '../../examples/sharding/people.js'
import {MultiClusterClient, newId} from '../../examples/sharding/sharding.js'
import {assertAccessible} from './support/axe.js'
import {freePorts, REPL_BINARY} from './support/broker.js'
import {saveScreenshot} from './support/screenshot.js'
import {browse, hold, skip} from './support/page.js'
import {until, untilEqual} from './support/until.js'

/** Nothing expires unless a test says so. */
const RETENTION = {maxMessages: 1_000_000, maxAgeSeconds: 86_400}

/** Starts the example, which shards channels over two clusters, and returns it with its address. */
async function start(t) {
  const dir = mkdtempSync(join(tmpdir(), 'repl-sharding-'))
  const demo = new Demo({program: REPL_BINARY, port: await freePorts(4), dir, retention: RETENTION})
  const server = createApp(demo)
  t.after(async () => {
    server.closeAllConnections()
    server.close()
    await demo.close()
    rmSync(dir, {recursive: true})
  })
  await demo.add()
  await demo.add()
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return {demo, url: `http://localhost:${server.address().port}/`}
}

/** A user who subscribes to every channel, and publishes continuously. */
class Person {
  /** How often each message was received, by its id. */
  received = new Map()
  sent = []
  #isStopped = false

  constructor(t, clusterList) {
    this.client = new MultiClusterClient(clusterList, {backoffMaxMs: 1_000})
    this.client.subscribe(CHANNELS, ({headers: {id}}) => this.received.set(id, (this.received.get(id) ?? 0) + 1))
    t.after(() => this.client.close())
  }

  async talk(lines) {
    while (!this.#isStopped) {
      const {topic, value} = lines.next().value
      const id = newId()
      await this.client.publish(topic, value, id)
      this.sent.push({id, topic})
    }
  }

  stop() {
    this.#isStopped = true
  }

  /** Waits until a publish that started after this call has completed. */
  async sendsMore() {
    const before = this.sent.length
    await until('more publishes', () => this.sent.length > before + 1)
  }

  hasReceived(messages) {
    return messages.every(({id}) => this.received.has(id))
  }

  /** Whether every cluster is up, and all that it has was read. */
  isUpToDate() {
    return [...this.client.clients.values()].every(({state}) => state.kind === 'live')
  }
}

test('everybody gets each message once while clusters join, leave, die and come back', {skip}, async (t) => {
  const {demo, url} = await start(t)
  const page = await browse(t, url, {viewport: {width: 1000, height: 720}})
  const people = [1, 2, 3].map(() => new Person(t, demo.client.clusterList))
  const lines = sampleMessages()
  const talks = people.map((person) => person.talk(lines))
  const sent = () => people.flatMap((person) => person.sent)
  const cluster = (name, state) => page.locator(`#cluster-${name} .state`, {hasText: state}).waitFor()
  const press = (name, button) => page.locator(`#cluster-${name} button`, {hasText: button}).click()
  const everybodySendsMore = () => Promise.all(people.map((person) => person.sendsMore()))

  await page.click('#add')
  await cluster(3, /: [1-9]/)
  await everybodySendsMore()

  await press(1, 'Remove')
  await cluster(1, 'read only')
  const isKnown = ({client}) => client.clusterList.version === demo.client.clusterList.version
  await until('all clients to see that cluster 1 is draining', () => people.every(isKnown))
  await everybodySendsMore()
  const before = sent()
  await until('everybody to have read it', () => people.every((person) => person.hasReceived(before)))
  await until('the page to have read it', () => page.evaluate(hasShown, before))
  expire(demo.client.clients.get('1'))
  await page.locator('#cluster-1').waitFor({state: 'detached'})

  await press(2, 'Kill')
  await cluster(2, 'down')
  await everybodySendsMore()
  await press(2, 'Start')
  await cluster(2, /: [1-9]/)
  await everybodySendsMore()

  for (const person of people) person.stop()
  await Promise.all(talks)
  // As if the first cluster had died before it responded.
  const twice = {id: newId(), topic: CHANNELS[0]}
  for (const client of demo.client.clients.values()) {
    await client.publish(twice.topic, {name: 'Ada', text: 'Twice'}, {headers: {id: twice.id}})
  }
  const all = [...sent(), twice]
  const hasAll = (person) => person.isUpToDate() && person.hasReceived(all)
  await until('everybody to have received everything', () => people.every(hasAll))
  t.diagnostic(`${all.length} messages`)
  for (const {received} of people) {
    assert.equal(received.size, all.length)
    assert.deepEqual([...received].filter(([, count]) => count !== 1), [])
  }

  // The page has the last hundred of each channel, in order.
  const expected = CHANNELS.map((topic) => {
    const ids = all.filter((message) => message.topic === topic).map(({id}) => id)
    return ids.sort().slice(-100)
  })
  const shown = () => {
    const idsOf = (section) => [...section.querySelectorAll('li')].map(({dataset}) => dataset.id)
    return [...document.querySelectorAll('section')].map(idsOf)
  }
  const isShown = async () => JSON.stringify(await page.evaluate(shown)) === JSON.stringify(expected)
  await until('the page to show it', isShown).catch(async () => assert.deepEqual(await page.evaluate(shown), expected))
})

test('a cluster can be added before the page knows the others', {skip}, async (t) => {
  const {url} = await start(t)
  const page = await browse(t, 'about:blank')
  const release = await hold(page, '**/chat')
  await page.goto(url)
  await page.click('#add')
  release()
  await page.locator('#cluster-3').waitFor()
})

test('a message that no cluster has stored stays in its channel, marked, and arrives once', {skip}, async (t) => {
  const {demo, url} = await start(t)
  const page = await browse(t, `${url}?from=a-link`)
  const [topic] = CHANNELS
  const channel = page.locator(`[id='${topic}']`)
  for (let n = 0; n < 12; n++) await demo.client.publish(topic, {name: 'Ada', text: `Line ${n}`})
  await channel.getByText('Line 11').waitFor()
  await channel.locator('.scroller').press('Home')
  await until('older lines to be reached', () => channel.locator('.scroller').evaluate(({scrollTop}) => scrollTop < 0))

  const publishes = ({pathname}) => pathname.startsWith('/topics/')
  await page.route(publishes, (route) => route.fulfill({status: 400, headers: {'Access-Control-Allow-Origin': '*'}}))
  await channel.locator('input').fill('Mine')
  await channel.locator('input').press('Enter')
  const mine = () => page.locator('section li', {hasText: 'Mine'}).allTextContents()
  await untilEqual('the mark', mine, ['Not sentMineSend again'])

  await page.unroute(publishes)
  const release = await hold(page, publishes)
  await channel.getByText('Send again').click()
  await untilEqual('the second attempt', mine, ['Sending…Mine'])
  release()
  await channel.getByText('YouMine').waitFor()
  assert.equal((await mine()).length, 1)
})

// The operator is the program that changes the list of clusters.
test('an operator that has just started continues with the newest list', async (t) => {
  const {demo} = await start(t)
  const [first] = demo.client.clusterList.clusters
  const client = new MultiClusterClient({version: 0, clusters: [first]})
  t.after(() => client.close())
  await new Operator(client, 'room:*', RETENTION).remove('2')
  const names = () => demo.client.clusterList.clusters.map(({name}) => name)
  await until('the others to learn it', () => names().length === 1)
  assert.deepEqual(names(), ['1'])
})

test('the page shows where each channel is, is accessible in light and dark, and fits a phone', {skip}, async (t) => {
  const {demo, url} = await start(t)
  const page = await browse(t, url, {viewport: {width: 1000, height: 720}})
  const lines = sampleMessages()
  let count = 0
  const say = async (rounds) => {
    for (let n = 0; n < rounds * CHANNELS.length; n++, count++) {
      const {topic, value} = lines.next().value
      await demo.client.publish(topic, value)
    }
    await until('the page to show it', async () => (await page.locator('section li').count()) === count)
  }
  await demo.add()
  await say(3)
  await demo.add()
  await say(1)
  await page.locator('#cluster-1 .power', {hasText: 'Kill'}).click()
  await page.locator('#cluster-1 .state', {hasText: 'down'}).waitFor()
  await say(1)
  await saveScreenshot(page, 'sharding')

  const [topic] = CHANNELS
  const channel = page.locator(`[id='${topic}']`)
  await channel.locator('input').fill('<b>Is</b> there any left?')
  await channel.locator('input').press('Enter')
  await channel.locator('li', {hasText: 'You<b>Is</b> there any left?'}).waitFor()
  await channel.locator('h2 .badge').getByText(demo.client.clustersFor(topic)[0], {exact: true}).waitFor()

  for (const [width, height] of [[1280, 800], [360, 740]]) {
    await page.setViewportSize({width, height})
    for (const colorScheme of ['light', 'dark']) {
      await page.emulateMedia({colorScheme})
      await assertAccessible(page, `${width} ${colorScheme}`)
    }
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${width} is too narrow`)
  }
})

/** Whether each message is shown, or was, before a hundred newer ones came. Runs in the page. */
function hasShown(messages) {
  return messages.every(({topic, id}) => {
    const shown = [...document.getElementById(topic).querySelectorAll('li')].map(({dataset}) => dataset.id)
    return shown.includes(id) || (shown.length === 100 && shown[0] > id)
  })
}

/** Lets all messages of a cluster expire. It may be gone before it responds. */
function expire(client) {
  const headers = {'Content-Type': 'application/json'}
  const body = JSON.stringify({retention: {maxAgeSeconds: 1}})
  client.request({method: 'PATCH', path: '/topics?match=room:*', headers, body}).catch(() => {})
}
