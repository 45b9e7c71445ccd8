import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import test from 'node:test'

import {Broker, leaderOf, startCluster} from './support/broker.js'
import {checkAccessibility, issuer, open, press, SCREENSHOT_DIR, signIn, stall, takePicture} from './support/console.js'
import {skip} from './support/page.js'
import {Subscriber} from './support/subscriber.js'
import {keepBusy} from './support/traffic.js'
import {until} from './support/until.js'

/** Keeps the console small. */
const GZIPPED_BYTES_MAX = 66_000

test('the start page has commands that work, and leads to the manual and the console', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await open(t, node)
  await page.getByRole('link', {name: 'repl', exact: true}).click()
  await page.getByText(`${node.url}/sse`).waitFor()
  await checkAccessibility(page, 'the start page')
  const [create, publish, subscribe] = await page.locator('pre').allTextContents()
  for (const command of [create, publish, subscribe]) assert.ok(command.includes(node.url), command)
  for (const command of [create, publish]) execFileSync('sh', ['-c', `${command} --fail --silent`])
  const subscriber = new Subscriber(t, node, /\/sse[^']+/.exec(subscribe)[0])
  await until('the message', () => subscriber.ids.length === 1)
  for (const href of await page.locator('a').evaluateAll((links) => links.map(({href}) => href))) assert.ok((await fetch(href)).ok, href)

  await press(page, 'Switch to dark colours')
  await page.getByRole('link', {name: 'watch the topic in the console'}).click()
  await page.getByText('"Hello, world"').waitFor()
  await page.getByRole('button', {name: 'Switch to light colours'}).waitFor()
})

test('the figures are those of the whole cluster, also from before the page was opened', {skip}, async (t) => {
  const [idle, ...busy] = await startCluster(t)
  await keepBusy(t, busy)
  // More points than one live status sample contains.
  const [oldest] = await until('some history', async () => {
    const {points} = await idle.get('/console/history')
    return points.length > 5 && points
  })
  const page = await open(t, idle)
  const figure = (label, text) => page.locator('.tile', {hasText: label}).locator('strong').getByText(text).waitFor()
  await figure('Streams', /^17$/)
  for (const label of ['Messages / s', 'Deliveries / s', 'Publish latency']) await figure(label, /^[1-9]/)
  const chart = page.getByRole('slider')
  const time = await page.evaluate((at) => new Date(at).toLocaleTimeString('en-GB'), oldest.at)
  await until('the oldest point in the chart', async () => {
    await chart.press('Home')
    return (await chart.getAttribute('aria-valuetext')).startsWith(`${time}: Messages`)
  })

  await t.test('the time range says what the chart spans', async () => {
    await page.getByRole('button', {name: `Since ${time.slice(0, 5)}`, pressed: true}).waitFor()
    await press(page, '15 min')
    const labels = await page.locator('.times span').allTextContents()
    assert.ok(labels.length >= 2 && labels.every((label) => /^\d\d:\d[05]$/.test(label)), `every five minutes: ${labels}`)
  })

  await t.test('on a phone, the nodes come first', async () => {
    await page.setViewportSize({width: 390, height: 844})
    const fromTop = await page.locator('.panel').evaluateAll((panels) =>
      panels.sort((one, other) => one.offsetTop - other.offsetTop).map(({ariaLabel}) => ariaLabel))
    assert.deepEqual(fromTop.slice(0, 2), ['Replication', 'Nodes'])
  })

  await t.test('a follower does not show itself ahead of its leader', async () => {
    const leader = await until('a leader', () => leaderOf([idle, ...busy]))
    await page.goto(`${busy.find((node) => node !== leader).url}/console`)
    const positionIn = (row) => Number(/at ([\d,]+)/.exec(row)[1].replaceAll(',', ''))
    const seen = new Set()
    await until('three positions of the leader', async () => {
      const rows = await page.locator('tbody tr').allInnerTexts()
      const position = positionIn(rows.find((row) => row.includes('leader')))
      assert.equal(Math.max(...rows.map(positionIn)), position)
      return seen.add(position).size === 3
    })
  })
})

test('streams are listed with their subscribers, and slow ones are marked', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('bulk')
  const page = await open(t, node, '#/streams')
  await page.getByText('No streams are open.').waitFor()
  const stalled = new Subscriber(t, node, '/sse?topic=bulk&as=ada')
  // Opened first, so that it is on the first page.
  await until('it to be ready', () => stalled.isReady)
  const others = Array.from({length: 60}, () => new Subscriber(t, node, '/sse?topic=news&topic=prices&match=orders:*'))
  await until('the others to be ready', () => others.every(({isReady}) => isReady))
  await page.getByText('61 streams in the cluster').waitFor()
  const rows = page.locator('tbody tr')
  await until('a page', async () => (await rows.count()) === 50)
  assert.deepEqual(await rows.last().locator('.chips > *').allTextContents(), ['news', 'prices', 'orders:*'])
  await page.getByRole('button', {name: 'Next'}).click()
  await until('the last page', async () => (await rows.count()) === 11)
  await page.getByRole('button', {name: 'Previous'}).click()

  await stall(node, stalled, 'bulk')
  const marked = rows.filter({hasText: 'slow'})
  await marked.filter({hasText: 'ada'}).getByText(`127.0.0.1:${stalled.socket.localPort}`).waitFor()
  await page.getByRole('button', {name: 'Slow only'}).focus()
  await page.keyboard.press('Space')
  await until('the slow one alone', async () => (await rows.count()) === 1 && (await marked.count()) === 1)
  await marked.getByText(/^\d+ messages?$/).waitFor()
  stalled.socket.destroy()
  await page.getByText('No stream matches.').waitFor()
  await press(page, 'All')
  await until('the others', async () => (await rows.count()) === 50)

  await press(page, 'Revoke a user…')
  await page.getByRole('textbox', {name: 'User'}).fill('ada')
  await press(page, 'Revoke')
  await page.getByText('This node does not require tokens, so there are none to revoke.').waitFor()
})

test('where a token is required, the page asks for one, and shows an operator everything', {skip}, async (t) => {
  const {flags, token} = issuer(t)
  const page = await open(t, await Broker.start(t, ...flags))
  await signIn(page, 'eyJhbGci…')
  await page.getByText('This is not a token.').waitFor()
  await checkAccessibility(page, 'signing in')
  await signIn(page, token('ada', '--subscribe', '**'))
  await page.getByText('This is for operators').waitFor()
  await signIn(page, token('ada', '--admin', '--manage', '**', '--subscribe', '**', '--publish', 'news'))
  await page.locator('.topology .leader').waitFor()
  await page.reload()
  await page.locator('.topology .leader').waitFor()
  assert.equal(new URL(page.url()).search, '', 'no token in the address')

  await page.getByRole('link', {name: 'Topics'}).click()
  await press(page, 'New topic…')
  await page.getByLabel('Name', {exact: true}).fill('news')
  await page.getByRole('button', {name: 'Create'}).click()
  await page.getByText('live', {exact: true}).waitFor()
  await page.getByLabel('Value, as JSON').fill('1')
  await page.getByRole('button', {name: 'Publish'}).click()
  await page.locator('.tail li').waitFor()
  await checkAccessibility(page, 'signed in')

  await page.getByRole('button', {name: 'Sign out'}).click()
  const suggested = await page.locator('code', {hasText: 'repl token create'}).innerText()
  assert.equal(await page.evaluate(() => sessionStorage.length), 0)
  await signIn(page, token('bob', ...suggested.replaceAll("'", '').split(' ').slice(3, -2)))
  await page.locator('.tail li').waitFor()
})

test('the first view shows free disk space, and publishes that are refused', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create', '--max-total-bytes', '10B')
  const page = await open(t, node)
  await page.getByRole('cell', {name: /[\d.]+ [KMGT]i?B of [\d.]+ [KMGT]i?B/}).waitFor()
  const request = {method: 'POST', headers: {'Content-Type': 'application/json'}, body: '{"value": "more than ten bytes"}'}
  await until('refused publishes', async () => {
    assert.equal((await fetch(`${node.url}/topics/news`, request)).status, 507)
    return page.getByRole('link', {name: /publishes \/ s rejected/}).isVisible()
  })
})

test('presence members are listed without the operator, and revoking ends the streams of one user', {skip}, async (t) => {
  const {flags, token} = issuer(t)
  const node = await Broker.start(t, ...flags)
  const operator = token('olga', '--admin', '--manage', '**', '--subscribe', '**')
  await node.send('POST', '/topics', {name: 'chat', presence: true}, {Authorization: `Bearer ${operator}`})
  const page = await open(t, node, '#/topics/chat')
  await signIn(page, operator)
  await page.getByText('live', {exact: true}).waitFor()
  const [, bobs] = ['ada', 'bob'].map((user) =>
    fetch(`${node.url}/sse?topic=chat`, {headers: {Authorization: `Bearer ${token(user, '--subscribe', 'chat')}`}}).then((response) => response.text()).catch(String))
  await press(page, 'Members')
  await until('both, and nobody else', async () => (await page.getByRole('rowheader').allTextContents()).join() === 'ada,bob')

  await page.getByRole('link', {name: 'Streams'}).click()
  await page.getByRole('heading', {name: 'Streams'}).waitFor()
  await press(page, 'Revoke bob')
  await press(page, 'Revoke')
  await press(page, 'Close')
  assert.match(await bobs, /event: repl\.auth\n.*revoked/s)
  await page.getByRole('rowheader', {name: 'bob'}).waitFor({state: 'detached'})
  await page.getByRole('rowheader', {name: 'ada'}).waitFor()
})

test('revocations are listed as text, and an operator with the permission lifts one', {skip}, async (t) => {
  const {flags, token} = issuer(t)
  const node = await Broker.start(t, ...flags)
  const operator = token('olga', '--admin')
  const user = '<b>bob</b>+1&token=`a`#'
  const headers = {Authorization: `Bearer ${token(user, '--subscribe', 'news')}`}
  const statusOfUser = async () => (await fetch(`${node.url}/topics`, {headers})).status
  const page = await open(t, node, '#/streams')
  const names = () => page.getByRole('rowheader').allTextContents()
  const revokeToken = (id) => node.send('POST', '/revocations', {token: id}, {Authorization: `Bearer ${operator}`})
  const lift = (name) => press(page, `Lift the revocation of ${name}`).then(() => press(page, 'Lift'))
  await signIn(page, operator)
  await page.getByRole('link', {name: 'Revocations'}).click()
  await page.getByText('Nothing is revoked.').waitFor()

  // A token whose id is the user's name has a revocation of its own.
  await revokeToken(user)
  await press(page, 'Revoke a user…')
  await page.getByRole('textbox', {name: 'User'}).fill(user)
  await press(page, 'Revoke')
  await press(page, 'Close')
  await until('both', async () => (await names()).join() === [user, user].join())
  await lift(user)
  await page.getByRole('dialog').getByRole('status').getByText(/lift/).waitFor()
  assert.equal(await statusOfUser(), 401)
  await press(page, 'Cancel')

  await press(page, 'Sign out')
  await signIn(page, token('olga', '--admin', '--lift'))
  await lift(user)
  await page.getByText('1 revocation in the cluster').waitFor()
  assert.equal(await statusOfUser(), 200)
  await revokeToken('w'.repeat(100))
  await page.getByText('2 revocations in the cluster').waitFor()
  await checkAccessibility(page, 'revocations')

  await Promise.all(Array.from({length: 50}, (_, n) => revokeToken(`id-${n}`)))
  await page.getByText('52 revocations in the cluster').waitFor()
  await page.getByText('These are the newest 50.').waitFor()
  assert.equal((await names()).length, 50)
  await page.getByRole('searchbox').fill('bob')
  await lift(`token ${user}`)
  await page.getByText('No revocation matches.').waitFor()
})

test('the console works with the keyboard alone', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const page = await open(t, node, '#/load')
  const focused = () => page.evaluate(() => (document.activeElement.labels?.[0] ?? document.activeElement).textContent)
  const tabTo = async (text, ...keys) => {
    await until(`Tab to reach ${text}`, () => page.keyboard.press('Tab').then(async () => (await focused()) === text))
    for (const key of keys) await page.keyboard.press(key)
  }
  await tabTo('Skip to content', 'Enter', 'Tab')
  assert.deepEqual([await focused(), new URL(page.url()).hash], ['5 min', '#/load'])
  await tabTo('Topics', 'Enter')
  await tabTo('news')
  await node.publish('news', {value: 1})
  await page.locator('[data-label=Retained]:text-is("1")').waitFor()
  // The focus has survived the update of its row.
  await page.keyboard.press('Enter')
  await page.locator('h1:focus', {hasText: 'news'}).waitFor()
  await tabTo('Value, as JSON', '2')
  await tabTo('Publish', 'Enter')
  await page.getByText('#2').waitFor()
  await tabTo('Find', 'Tab', 'ArrowDown', 'ArrowDown', 'Enter')
  await page.getByText('"value": 1').waitFor()
  await tabTo('Delete…', 'Enter')
  assert.equal(await focused(), 'Cancel')
  await page.keyboard.press('Escape')
  assert.equal(await focused(), 'Delete…')
})

test('every view is accessible and has room for long names', {skip}, async (t) => {
  const [node] = await startCluster(t)
  const [name, word] = ['w'.repeat(255), 'm'.repeat(60)]
  // A policy holds the defaults for topics that match a pattern.
  await node.send('PUT', `/policies/${name}`, {presence: true})
  await node.create(name)
  await node.publish(name, {value: {[name]: name, n: 1}, type: word, headers: {[word]: name}})
  new Subscriber(t, node, `/sse?topic=${name}&as=${word}`)
  const page = await open(t, node)
  const follow = (name) => page.getByRole('link', {name, exact: true}).click()
  // Each step, and what shows that its data has arrived.
  for (const [step, ready] of [
    [() => follow('Cluster'), '.topology .leader'],
    [() => follow('Load'), '[data-label=Fsync]'],
    [() => follow('Streams'), '[data-label=Sent]'],
    [() => follow(word), '.history li'],
    [() => follow('Topics'), '[data-label=Retained]'],
    [() => press(page, 'Policies'), '[data-label=Settings]'],
    [() => press(page, 'All topics').then(() => follow(name)).then(() => page.locator('summary').click()).then(() => press(page, 'Edit as new')), '.headers input'],
    [() => press(page, 'Members'), '[data-label=Joined]'],
    [() => press(page, 'Settings'), '.note code'],
    [() => press(page, 'Edit policy…'), 'dialog'],
  ]) {
    await step()
    await page.locator(ready).first().waitFor()
    await checkAccessibility(page, ready)
  }
})

test('the console loads only its own files, and they are small', {skip}, async (t) => {
  const node = await Broker.start(t)
  const urls = []
  const page = await open(t, node, '', (page) => page.on('request', (request) => urls.push(request.url())))
  await page.locator('.topology .leader').waitFor()
  assert.deepEqual(urls.filter((url) => !url.startsWith(`${node.url}/console`)), [])
  // The feed is data, not a file.
  const files = await Promise.all(urls.filter((url) => !url.endsWith('/feed')).map(async (url) => (await fetch(url)).text()))
  // Not `node:zlib`, whose output differs between builds of Node.js.
  const {gzip} = await import('pako')
  const size = files.reduce((sum, text) => sum + gzip(text).length, 0)
  assert.ok(files.length > 10 && size <= GZIPPED_BYTES_MAX, `${files.length} files, ${size} bytes`)
})

test('the screenshots for the docs can be taken again', {skip}, async (t) => {
  const nodes = await startCluster(t)
  await keepBusy(t, nodes)
  const leader = await until('a leader', () => leaderOf(nodes))
  const [node, other] = nodes.filter((each) => each !== leader)
  /** Lets the charts grow by this many points, if the screenshots are saved. */
  const waitForPoints = async (points) => {
    const newest = async () => (await node.get('/console/history')).points.at(-1)?.at
    for (let n = 0; SCREENSHOT_DIR && n < points; n++) {
      const last = await newest()
      await until('another point', async () => (await newest()) !== last)
    }
  }
  await node.create('exports')
  const stalled = new Subscriber(t, node, '/sse?topic=exports&as=hana')
  await until('it to be ready', () => stalled.isReady)
  await waitForPoints(40)
  const page = await open(t, node)
  const follow = (name) => page.getByRole('link', {name, exact: true}).first().click()
  const screenshot = (...args) => takePicture(page, ...args)
  await waitForPoints(1)
  await screenshot('cluster', 'light', '#health.ok')
  await screenshot('cluster-phone', 'dark', '#health.ok', {width: 390, height: 844})
  await leader.kill()
  await waitForPoints(5)
  await screenshot('cluster-node-down', 'light', '#health.warning')
  await other.kill()
  await waitForPoints(3)
  await screenshot('cluster-outage', 'dark', '#health.critical', {width: 1280, height: 858})
  await Promise.all([leader.run(), other.run()])
  await waitForPoints(6)
  await follow('Load')
  await screenshot('load', 'dark', '#state.ok')
  await follow('Topics')
  await follow('prices')
  await page.locator('.tail summary').nth(2).waitFor()
  await press(page, 'Pause')
  await page.locator('.tail summary').nth(2).focus()
  await page.keyboard.press('Enter')
  await press(page, 'Edit as new')
  await waitForPoints(1)
  await screenshot('topic', 'light', '.headers input')
  await follow('Streams')
  await page.getByRole('button', {name: `Node ${(await node.get('/cluster')).node}`}).click()
  await stall(node, stalled, 'exports')
  await screenshot('streams', 'light', 'tbody .warning', {width: 1280, height: 720})
})
