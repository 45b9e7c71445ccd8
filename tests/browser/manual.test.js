import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'
import test from 'node:test'

import {assertAccessible} from './support/axe.js'
import {Broker} from './support/broker.js'
import {useScheme} from './support/console.js'
import {browse, skip} from './support/page.js'

const DESKTOP = {colorScheme: 'light', viewport: {width: 1280, height: 800}}
const PHONE = {colorScheme: 'dark', viewport: {width: 390, height: 844}}

/** This share of the queries needs a right section among this many results. Rewording a page may cost a few. */
const [FOUND_SHARE_MIN, RANK_MAX] = [0.9, 3]

test('the manual is accessible: light on a desktop, and dark on a phone', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`, DESKTOP)
  const faults = []
  page.on('request', (request) => request.url().startsWith(node.url) || faults.push(request.url()))
  page.on('pageerror', (error) => faults.push(error.message))
  const devices = [DESKTOP, PHONE]
  const check = async () => {
    for (const {colorScheme, viewport} of devices) {
      await page.setViewportSize(viewport)
      await useScheme(page, colorScheme)
      await assertAccessible(page, `${page.url()}, ${colorScheme}`)
      const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)
      assert.ok(overflow <= 0, `${page.url()} is ${overflow} too wide`)
      const boxes = page.locator(viewport === PHONE.viewport ? '.table' : 'pre')
      const scrolling = await boxes.evaluateAll((all) => all.filter((box) => box.scrollWidth > box.clientWidth).length)
      assert.equal(scrolling, 0, `${page.url()} has code or tables that scroll sideways`)
      // Only a table of figures may be so wide that its last columns need scrolling.
      const hiddenColumns = await page.locator('.table:not(:has(.numeric)) th').evaluateAll((headings) => {
        const isHidden = (heading) => heading.getBoundingClientRect().left >= heading.closest('.table').getBoundingClientRect().right
        return headings.filter(isHidden).map((heading) => heading.textContent)
      })
      assert.deepEqual(hiddenColumns, [], `${page.url()} has columns that are wholly out of view`)
    }
    // The next page loads on the device that this one has ended on.
    devices.reverse()
  }
  await page.getByRole('searchbox').fill('private channel')
  await page.locator('mark').first().waitFor()
  await check()
  const pages = await page.locator('#menu a').evaluateAll((links) => links.map(({href}) => href))
  assert.ok(pages.length > 10)
  for (const url of pages) {
    await page.goto(url)
    await check()
  }
  assert.deepEqual(faults, [])
})

test('the search has a right section among its first results for most queries', {skip}, async (t) => {
  const lines = readFileSync(new URL('manual-queries.txt', import.meta.url), 'utf8').split('\n')
  const queries = lines.filter((line) => line && !line.startsWith('#')).map((line) => line.split(' → '))
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`)
  const field = page.getByRole('searchbox')
  // Once the index is loaded, results are there as soon as the field has changed.
  await field.fill('<qqqq> (*')
  await page.getByText('No page has “qqqq”.').waitFor()
  let found = 0
  for (const [query, expected] of queries) {
    await field.fill(query)
    const urls = await page.locator('#search a').evaluateAll((links) => links.map(({href}) => href.split('/docs/')[1]))
    const first = urls.slice(0, RANK_MAX)
    const isRight = (url) => expected.split(' ').some((right) => url === right || url.startsWith(`${right}#`))
    if (first.some(isRight)) found++
    else t.diagnostic(`missed: ${query} → ${first.join(' ') || 'nothing'}`)
  }
  assert.ok(found / queries.length >= FOUND_SHARE_MIN, `only ${found} of ${queries.length} queries find their section`)
})

test('the search knows other words for a problem or a product', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`)
  const targets = {
    'message not received': 'operations#a-message-didnt-arrive',
    postgres: 'outbox',
    bootstrap: 'cluster#bootstrap-three-nodes',
    pagination: 'lists#pagination',
    'retry jobs': 'faq#can-several-workers',
  }
  for (const [query, target] of Object.entries(targets)) {
    await page.getByRole('searchbox').fill(query)
    await page.locator(`#search li:nth-child(-n + ${RANK_MAX}) a[href*="/docs/${target}"]`).first().waitFor()
  }
})

test("the search puts a client's page first only if the query names its language or framework", {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`)
  const field = page.getByRole('searchbox')
  await field.fill('qqqq')
  await page.getByText('No page has “qqqq”.').waitFor()

  const firstResults = {
    'publish http': /^http#publish$/,
    'publish over HTTP': /^http#publish$/,
    publish: /^messages#/,
    'python publish': /^python#publish$/,
    'typescript subscribe': /^typescript#subscribing$/,
    'php publish': /^backends#php$/,
  }
  for (const [query, expected] of Object.entries(firstResults)) {
    await field.fill(query)
    const first = await page.locator('#search a').first().evaluate(({href}) => href.split('/docs/')[1])
    assert.match(first, expected, `${query} → ${first}`)
  }
})

test('the search names the words that no page has', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`)
  const results = page.getByRole('region', {name: 'Search results'})
  const check = async (query, status, {hasResults}) => {
    await page.getByRole('searchbox').fill(query)
    await results.getByRole('status').filter({hasText: status}).waitFor()
    assert.equal((await results.getByRole('link').count()) > 0, hasResults, query)
  }
  await check('qqqq', /^No page has “qqqq”\. Try other words\.$/, {hasResults: false})
  await check('stream qqqq', /^No page has “qqqq”\. .* sections with other words$/, {hasResults: true})
  await check('<qqqq>zzzz</qqqq>', /^No page has “qqqq” or “zzzz”\. Try other words\.$/, {hasResults: false})
  // A typo is corrected, but not silently.
  await check('retnetion', /^No page has “retnetion”\. /, {hasResults: true})
  // An unfinished word is not missing.
  await check('subscri', /^The best \d+ of \d+ sections$/, {hasResults: true})
  await check('(*', /^Nothing found\./, {hasResults: false})
})

test('the manual is searched by keyboard', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`)
  const results = page.getByRole('region', {name: 'Search results'})
  const firstUrl = () => results.getByRole('link').first().evaluate(({href}) => href)
  await page.keyboard.press('/')
  await page.keyboard.type('CORS error')
  const best = await firstUrl()
  await page.keyboard.press('Enter')
  await page.waitForURL(best)

  const scrollTop = await page.evaluate(() => scrollY)
  await page.keyboard.press('/')
  await page.keyboard.type('proxy')
  await results.waitFor()
  await page.keyboard.press('Escape')
  await results.waitFor({state: 'hidden'})
  assert.equal(await page.evaluate(() => scrollY), scrollTop)

  await page.keyboard.type('stream reconnect')
  const chosen = await firstUrl()
  for (const key of ['ArrowDown', 'ArrowDown', 'ArrowUp', 'Enter']) await page.keyboard.press(key)
  await page.waitForURL(chosen)
  await results.waitFor({state: 'hidden'})
  const [bar, heading] = [await page.getByRole('banner').boundingBox(), await page.locator(':target').boundingBox()]
  assert.ok(heading.y >= bar.y + bar.height, 'the bar covers the heading')
})

test('the search says when the node is down, and works when it is back', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`)
  await node.kill()
  await page.getByRole('searchbox').fill('stream')
  await page.getByText('Search is unavailable: the node is not responding.').waitFor()
  await node.run()
  await page.getByRole('searchbox').fill('stream reconnect')
  await page.getByRole('region', {name: 'Search results'}).getByRole('link').first().waitFor()
})

test('a code block is copied by keyboard, also over plain HTTP to a host that is not local', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, 'about:blank', {permissions: ['clipboard-read', 'clipboard-write']})
  // The node listens on loopback, and therefore serves only local host names.
  await page.route(({hostname}) => hostname === 'other.example', async (route) =>
    route.fulfill({response: await page.request.get(node.url + new URL(route.request().url()).pathname)}))
  for (const [n, host] of ['127.0.0.1', 'other.example'].entries()) {
    await page.goto(`http://${host}:${node.port}/docs/cluster`)
    assert.equal(await page.evaluate(() => isSecureContext), n === 0)
    const block = page.locator('pre').nth(n)
    const code = await block.textContent()
    await block.focus()
    await page.keyboard.press('Tab')
    await page.keyboard.press('Enter')
    await page.locator('button:focus', {hasText: 'Copied'}).waitFor()

    await page.goto(`${node.url}/docs`)
    assert.equal((await page.evaluate(() => navigator.clipboard.readText())).trimEnd(), code.trimEnd())
  }
})

test('the menu of a phone works by keyboard, and without scripts', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`, {...PHONE, javaScriptEnabled: false})
  assert.equal(await page.getByRole('searchbox').count(), 0)
  for (const stops of [['Skip to content', 'repl', 'Console', 'Manual', 'Menu'], ['Overview', 'Quick start', 'Concepts']]) {
    for (const name of stops) {
      await page.keyboard.press('Tab')
      assert.equal(await page.locator(':focus').textContent(), name)
    }
    await page.keyboard.press('Enter')
  }
  await page.getByRole('heading', {level: 1, name: 'Concepts'}).waitFor()
})

test('on a phone, the menu and the search stay in view, and cover no heading', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs/cluster#add-a-node`, PHONE)
  await page.waitForFunction(() => scrollY > innerHeight)

  const heading = await page.locator(':target').boundingBox()
  for (const control of [page.getByRole('button', {name: 'Menu'}), page.getByRole('searchbox')]) {
    const {y, height} = await control.boundingBox()
    assert.ok(y >= 0, `${control} has scrolled away`)
    assert.ok(y + height <= heading.y, `${control} covers the heading`)
  }
})

test('the menu shows nested pages only within their group', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/docs`, DESKTOP)
  const entry = (name) => page.locator('#menu').getByRole('link', {name, exact: true})
  assert.equal(await entry('Django').isVisible(), false)

  await entry('Python').click()
  await entry('Django').click()
  await page.waitForURL(`${node.url}/docs/django`)
  assert.equal(await entry('FastAPI').isVisible(), true)
})

test('an error type URL leads to the manual, and the manual to the console, in the same colours', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await browse(t, `${node.url}/problems/no-leader`, DESKTOP)
  assert.equal(await page.locator(':target').textContent(), 'no-leader')
  const background = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor)
  const light = await background()
  await page.getByRole('button', {name: 'Switch to dark colours'}).click()
  const dark = await background()
  assert.notEqual(dark, light)
  await page.getByRole('banner').getByRole('link', {name: 'Console'}).click()
  await page.waitForURL(`${node.url}/console`)
  assert.equal(await background(), dark)
})
