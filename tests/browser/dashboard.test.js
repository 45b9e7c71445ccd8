import assert from 'node:assert/strict'
import {once} from 'node:events'
import test from 'node:test'

import {createApp} from '../../examples/dashboard/app.js'
import {Database} from '../../examples/dashboard/database.js'
import {OrderPublisher} from '../../examples/dashboard/publisher.js'
import {assertAccessible} from './support/axe.js'
import {Broker, startCluster} from './support/broker.js'
import {saveScreenshot} from './support/screenshot.js'
import {browse, skip} from './support/page.js'
import {until} from './support/until.js'

/** The shop's server, with these nodes. Its database changes when a test says so. */
class Shop {
  #publishes = []

  static async start(t, nodes) {
    const shop = new Shop()
    shop.nodes = nodes
    const brokers = shop.nodes.map(({url}) => url)
    shop.publisher = new OrderPublisher(brokers)
    await shop.publisher.prepare()
    shop.database = new Database((order) => shop.#publishes.push(shop.publisher.publish(order)))
    const server = createApp({database: shop.database, brokers})
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    t.after(() => {
      shop.publisher.close()
      server.closeAllConnections()
      server.close()
    })
    shop.url = `http://localhost:${server.address().port}/`
    return shop
  }

  /** Makes this many changes, and waits until they are published. */
  async simulateChanges(count) {
    for (let n = 0; n < count; n++) this.database.simulateChange()
    await Promise.all(this.#publishes.splice(0))
  }

  /** Waits until a page shows each order of the database in its state, and nothing else. */
  async waitUntilShown(page) {
    let shown
    let expected
    const isShown = async () => {
      // The database may still change while the page loads.
      shown = await page.evaluate(read)
      expected = this.#state()
      return JSON.stringify(shown) === JSON.stringify(expected)
    }
    await until('the page to show the database', isShown).catch(() => assert.deepEqual(shown, expected))
  }

  #state() {
    const lists = {paid: [], packed: [], sent: []}
    for (const {id, state, customer} of this.database.orders()) lists[state].push(`#${id} ${customer}`)
    return Object.entries(lists).map(([state, orders]) => ({state, total: `${orders.length}`, orders: orders.sort()}))
  }
}

/** What a page shows. Runs in the page. */
function read() {
  const text = (element, selector) => element.querySelector(selector).textContent
  return [...document.querySelectorAll('section')].map((section) => {
    const cards = [...section.querySelectorAll('li')]
    const order = (card) => `${text(card, '.number')} ${text(card, '.customer')}`
    return {state: section.querySelector('ol').id, total: text(section, '.total'), orders: cards.map(order).sort()}
  })
}

/** The node that a page gets its changes from. */
async function nodeOf(page) {
  return (await page.locator('#connection[data-state=live]').textContent()).split(' ').at(-1)
}

test('the dashboard shows what the database has, whatever happens meanwhile', {skip}, async (t) => {
  const shop = await Shop.start(t, await startCluster(t))
  await shop.simulateChanges(60)
  const page = await browse(t, 'about:blank', {viewport: {width: 920, height: 560}})
  // The database changes before it is read, and again before the page receives the snapshot.
  await page.route('**/orders', async (route) => {
    await shop.simulateChanges(20)
    const response = await route.fetch()
    await shop.simulateChanges(20)
    await route.fulfill({response})
  })
  await page.goto(shop.url)
  await shop.waitUntilShown(page)
  await saveScreenshot(page, 'dashboard')

  shop.database.buy('<b>Bobby</b> & Söhne', 'Teapot', 34)
  await shop.waitUntilShown(page)

  const url = await nodeOf(page)
  await shop.nodes.find((node) => node.url === url).kill()
  await shop.simulateChanges(20)
  await shop.waitUntilShown(page)
  assert.notEqual(await nodeOf(page), url)

  await page.reload()
  await shop.waitUntilShown(page)
  // A page whose subscription starts late loads the orders again. The route must not publish while the nodes are stopped.
  await page.unrouteAll({behavior: 'wait'})
})

test('the dashboard says when it is paused or offline, loads without a broker, and catches up', {skip}, async (t) => {
  const shop = await Shop.start(t, await startCluster(t))
  const page = await browse(t, shop.url)
  const url = await nodeOf(page)
  for (const node of shop.nodes) if (node.url !== url) await node.kill()
  await page.getByText('the cluster has no leader').waitFor()
  for (const node of shop.nodes) await node.kill()
  await page.locator('#connection[data-state=offline]').waitFor()
  shop.database.buy('Ada', 'Teapot', 34)
  await page.reload()
  await shop.waitUntilShown(page)
  const published = shop.simulateChanges(20)
  await Promise.all(shop.nodes.map((node) => node.run()))
  await published
  await shop.waitUntilShown(page)
  await nodeOf(page)
})

test('the dashboard says "live" only while it has the orders', {skip}, async (t) => {
  const shop = await Shop.start(t, [await Broker.start(t)])
  shop.database.buy('Ada', 'Teapot', 34)
  await shop.simulateChanges(0)
  const page = await browse(t, 'about:blank')
  let isFailing = true
  await page.route('**/orders', (route) => (isFailing ? route.fulfill({status: 500}) : route.continue()))
  const failure = page.getByText('can’t load the orders')
  await page.route('**/brokers', (route) => route.fulfill({status: 500}), {times: 1})
  await Promise.all([page.waitForResponse(/\/sse\?/), page.goto(`${shop.url}?utm_source=mail`)])
  await failure.waitFor()
  assert.deepEqual(await page.locator('.total').allTextContents(), ['–', '–', '–'])
  isFailing = false
  await nodeOf(page)
  await shop.waitUntilShown(page)

  // The shop restarts, and another order gets the same id.
  isFailing = true
  shop.database.orders()[0].customer = 'Grace'
  await shop.publisher.prepare()
  await failure.waitFor()
  isFailing = false
  await nodeOf(page)
  await shop.waitUntilShown(page)
})

test('the dashboard is accessible in light and dark, and fits a phone', {skip}, async (t) => {
  const shop = await Shop.start(t, [await Broker.start(t)])
  await shop.simulateChanges(60)
  const page = await browse(t, shop.url)
  await shop.waitUntilShown(page)
  await nodeOf(page)
  for (const [width, height] of [[1280, 800], [360, 740]]) {
    await page.setViewportSize({width, height})
    for (const colorScheme of ['light', 'dark']) {
      await page.emulateMedia({colorScheme})
      await assertAccessible(page, `${width} ${colorScheme}`)
    }
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${width} is too narrow`)
  }
})
