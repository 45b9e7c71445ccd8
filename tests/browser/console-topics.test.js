import assert from 'node:assert/strict'
import {writeFileSync} from 'node:fs'
import {join} from 'node:path'
import test from 'node:test'

import {Broker} from './support/broker.js'
import {open, press, tempDir, TIME_ZONE} from './support/console.js'
import {skip} from './support/page.js'
import {until} from './support/until.js'

test('a time in the name of a topic is not shown as a local time', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  const [slot, due] = ['slot:2026-03-01T09:00:00Z', 'due at 2026-03-02T09:00:00Z']
  const stream = await fetch(`${node.url}/sse?${new URLSearchParams([['topic', slot], ['topic', due], ['as', 'ada']])}`)
  await stream.body.cancel()
  await node.publish(due, {value: 1})
  const page = await open(t, node, `#/users?${new URLSearchParams({user: 'ada', topic: due})}`)
  await page.locator('.history li', {hasText: slot}).filter({hasText: due}).first().waitFor()
  await page.getByText(/^Node 1 has records since it started at [^Z]+$/).waitFor()
})

test('topics are created, found and deleted', {skip}, async (t) => {
  const node = await Broker.start(t)
  for (const name of ['news', 'orders:1042', 'orders:1043']) await node.create(name)
  const page = await open(t, node, '#/topics')
  await page.getByText('3 topics', {exact: true}).waitFor()
  await page.getByLabel('Filter by name').fill('1043')
  await page.getByText('1 of 3 topics').waitFor()
  assert.deepEqual(await page.locator('tbody th').allTextContents(), ['orders:1043'])

  await press(page, 'New topic…')
  await page.getByLabel('Name', {exact: true}).fill('a b/ü?')
  await page.getByLabel('Max messages').fill('7')
  await page.getByRole('button', {name: 'Create'}).click()
  await page.getByRole('heading', {name: 'a b/ü?'}).waitFor()
  await page.getByText('of 7 messages').waitFor()
  assert.equal((await node.get('/topics/a%20b%2F%C3%BC%3F')).retention.maxMessages, 7)

  await page.getByRole('button', {name: 'Delete…'}).click()
  await page.getByRole('dialog').getByRole('button', {name: 'Delete'}).click()
  await page.getByRole('heading', {name: 'Topics'}).waitFor()
  assert.equal((await fetch(`${node.url}/topics/a%20b%2F%C3%BC%3F`)).status, 404)
})

test('a request that a proxy sends to a wrong path is reported in the words of the node', {skip}, async (t) => {
  const node = await Broker.start(t)
  const wrongUrl = `${node.url}/wrong/topics`
  const {code, detail} = await (await fetch(wrongUrl, {method: 'POST'})).json()
  assert.equal(code, 'route-not-found')

  const page = await open(t, node, '#/topics')
  await page.route(`${node.url}/topics`, (route) => route.continue({url: wrongUrl}))
  await press(page, 'New topic…')
  await page.getByLabel('Name', {exact: true}).fill('news')
  await page.getByRole('button', {name: 'Create'}).click()
  await page.getByRole('dialog').getByText(detail.split('`')[0]).waitFor()
})

test('only the settings that were edited are changed', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('visits')
  await node.send('POST', '/topics', {name: 'news', expireAfterSeconds: 86_400})
  const page = await open(t, node, '#/topics/news')
  await press(page, 'Settings')
  await press(page, 'Edit settings…')
  await node.send('PATCH', '/topics/news', {retention: {maxMessages: 5}})
  await page.getByLabel('Max size').fill('1.5mib')
  await page.getByLabel('Deleted when idle for').fill('never')
  await page.getByRole('combobox', {name: 'Presence'}).selectOption('on')
  await page.getByLabel('Presence log').fill('visits')
  await page.getByLabel('Max age').fill('2 months')
  await press(page, 'Save')
  await page.getByText('“Max age” takes a value such as 10 min or 7 d.').waitFor()
  await page.getByLabel('Max age').fill('90m')
  await press(page, 'Save')
  await page.getByText('90 min').waitFor()
  const {retention, presence, presenceLog, expireAfterSeconds} = await node.get('/topics/news')
  assert.deepEqual([retention, presence, expireAfterSeconds], [{maxMessages: 5, maxBytes: 1_572_864, maxAgeSeconds: 5400}, true, undefined])
  assert.equal(presenceLog, 'visits')
  await page.getByRole('definition').getByText('visits').waitFor()

  await press(page, 'Edit settings…')
  await page.getByLabel('Presence log').fill('')
  await press(page, 'Save')
  await until('no presence log', async () => !('presenceLog' in (await node.get('/topics/news'))))
})

test('topic policies (defaults by pattern) are created, changed and deleted', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await open(t, node, '#/topics')
  await press(page, 'Policies')
  await press(page, 'New policy…')
  await page.getByLabel('Pattern').fill('orders:*')
  await page.getByLabel('Deleted when idle for').fill('90 d')
  await page.getByLabel('Ended when idle for').fill('2 min')
  await page.getByLabel('Permission to end').selectOption('manage')
  await page.getByLabel('Presence log').fill('visits')
  await page.getByLabel('Auto-create').selectOption('on')
  await press(page, 'Save')
  await press(page, 'Edit the policy for orders:*')
  await page.getByLabel('Max messages').fill('0')
  await press(page, 'Save')
  await page.getByText('Max messages: 0').waitFor()
  const kept = {expireAfterSeconds: 90 * 86_400, endAfterSeconds: 120, endPermission: 'manage', presenceLog: 'visits'}
  const {warning, ...policy} = await node.get('/policies/orders:*')
  assert.match(warning, /`presence` is off/)
  assert.deepEqual(policy, {pattern: 'orders:*', retention: {maxMessages: 0}, autoCreate: true, ...kept})
  await page.getByText('Presence log: visits').waitFor()
  await press(page, 'Delete the policy for orders:*')
  await press(page, 'Delete')
  await page.getByText('No policies yet.').waitFor()
})

test('a topic shows the policy that the node applies to it', {skip}, async (t) => {
  const node = await Broker.start(t)
  const patterns = ['**', '*:b', 'a:**', 'a:*', 'a:*:c']
  for (const [maxMessages, pattern] of patterns.entries()) await node.send('PUT', `/policies/${pattern}`, {retention: {maxMessages}})
  const page = await open(t, node)
  for (const name of ['a', 'x:b', 'a:b', 'a:b:c', 'a:b:d']) {
    const {retention} = await node.create(name)
    await page.goto(`${node.url}/console#/topics/${name}`)
    await page.getByRole('heading', {name, exact: true}).waitFor()
    await press(page, 'Settings')
    assert.equal(await page.getByRole('region', {name: 'Policy'}).locator('code').textContent(), patterns[retention.maxMessages], name)
  }
})

test('thousands of topics are loaded page by page, and searched by the node', {skip}, async (t) => {
  const node = await Broker.start(t)
  const names = Array.from({length: 3000}, (_, n) => `orders:${1000 + n}`)
  while (names.length > 0) await Promise.all(names.splice(0, 200).map((name) => node.create(name)))
  const page = await open(t, node, '#/topics')
  const rows = page.locator('tbody th')
  const expectTopics = (first, amount) => until(`${amount} topics from ${first} on`, async () => {
    const names = await rows.allTextContents()
    return names.length === amount && names.every((name, n) => name === `orders:${first + n}`)
  })
  await page.getByText('3,000 topics, by name.').waitFor()
  await expectTopics(1000, 100)
  const [previous, next] = ['Previous', 'Next'].map((name) => page.getByRole('button', {name}))
  await next.click()
  await page.getByText('Page 2').waitFor()
  await expectTopics(1100, 100)
  await node.publish('orders:1105', {value: 1})
  await page.locator('tr', {hasText: 'orders:1105'}).locator('[data-label=Retained]:text-is("1")').waitFor()
  await previous.click()
  await expectTopics(1000, 100)

  const filter = page.getByLabel('Filter by name')
  await filter.pressSequentially('orders:399')
  await page.getByText('10 of 3,000 topics begin with orders:399').waitFor()
  await expectTopics(3990, 10)
  await next.waitFor({state: 'hidden'})
  await filter.press('Backspace')
  await page.getByText('100 of 3,000 topics begin with orders:39').waitFor()
  await filter.press('Backspace')
  await page.getByText('Topics that begin with orders:3, of 3,000 topics').waitFor()
  await expectTopics(3000, 100)
  await next.focus()
  for (let number = 2; number <= 10; number++) {
    await page.keyboard.press('Enter')
    await page.getByText(`Page ${number}`, {exact: true}).waitFor()
  }
  await expectTopics(3900, 100)
  assert.equal(await next.getAttribute('aria-disabled'), 'true')
  await page.keyboard.press('Enter')
  await filter.fill('none')
  await page.getByText('0 of 3,000 topics begin with none').waitFor()
  assert.equal(await rows.count(), 0)
})

test('while the user types, the list keeps updating', {skip}, async (t) => {
  const node = await Broker.start(t)
  await Promise.all(Array.from({length: 300}, (_, n) => node.create(`orders:${1000 + n}`)))
  const page = await open(t, node, '#/topics')
  await page.getByRole('button', {name: 'Next'}).click()
  await page.getByText('Page 2', {exact: true}).waitFor()
  const waitForSearch = (prefix) => page.waitForRequest((request) => new URL(request.url()).searchParams.get('prefix') === prefix)
  // From here on, the debounce timer doesn't fire by itself.
  await page.clock.install()
  await page.clock.pauseAt(new Date(Date.now() + 60_000))
  await page.getByLabel('Filter by name').fill('orders:12')
  await node.publish('orders:1105', {value: 1})
  await page.locator('tr', {hasText: 'orders:1105'}).locator('[data-label=Retained]:text-is("1")').waitFor()
  await page.getByText('300 topics, by name.').waitFor()
  await page.getByText('Page 2', {exact: true}).waitFor()

  const searched = waitForSearch('orders:12')
  await page.clock.runFor(1000)
  assert.equal(new URL((await searched).url()).searchParams.get('after'), null)
  await page.getByText('100 of 300 topics begin with orders:12').waitFor()
})

test('messages are escaped, and the live tail pauses while one is expanded', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const old = await publishMany(node, 60)
  const page = await open(t, node, '#/topics/news')
  await expectMessages(page, old.slice(10).reverse())
  const markup = await node.publish('news', {value: '<img src=x onerror=alert(1)>', type: 'strange'})
  await row(page, markup).getByText('"<img src=x onerror=alert(1)>"').click()
  assert.match(await row(page, markup).locator('pre').textContent(), /^\{\n {2}"id": .*\n {2}"type": "strange"/s)

  const held = await node.publish('news', {value: 'held'})
  await page.getByText('1 waiting').waitFor()
  assert.equal(await row(page, held).count(), 0)
  await press(page, 'Resume')
  await row(page, held).waitFor()
  await node.delete('news')
  await page.getByText('The topic was deleted here.').waitFor()
  await page.getByText('This topic does not exist.').waitFor()
})

test('messages are found by value, header, id and time among all that are retained', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const escaped = {method: 'POST', headers: {'Content-Type': 'application/json'}, body: String.raw`{"value": "News from K\u00f6ln"}`}
  const first = await (await fetch(`${node.url}/topics/news`, escaped)).json()
  const many = await publishMany(node, 700)
  const page = await open(t, node, '#/topics/news')
  const last = await node.publish('news', {value: 1, headers: {city: 'Bonn'}})
  const find = async (text, from) => {
    await page.getByLabel('Containing').fill(text)
    await page.getByLabel('From').fill(from)
    await press(page, 'Find')
  }
  for (const [text, message] of [['KÖLN', first], ['bonn', last], ['news', first], ['"n":77}', many[77]], [many[3].id, many[3]]]) {
    await find(text, '')
    await page.getByText('1 of 702 messages').waitFor()
    await expectMessages(page, [message])
  }

  await find('', many[4].id)
  await expectMessages(page, many.slice(4, 204))
  await press(page, 'Later messages')
  await expectMessages(page, many.slice(204, 404))
  const before = new Date(Date.parse(last.createdAt) - 1)
  const local = before.toLocaleString('sv', {timeZone: TIME_ZONE}) + before.toISOString().slice(-5, -1)
  for (const time of [before.toISOString(), local, local.slice(11)]) {
    await find('', time)
    await expectMessages(page, [last])
  }
  await find('köln', '50 min')
  await expectMessages(page, [first])
  await find('', 'yesterday')
  await page.getByText(/Send a cursor/).waitFor()
})

test('messages published from the page are stored as written', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const page = await open(t, node, '#/topics/news')
  const value = page.getByLabel('Value, as JSON')
  const publish = page.getByRole('button', {name: 'Publish'})
  await value.fill('hello')
  await publish.click()
  await page.getByText('This is not JSON. Put text in quotes: "hello"').waitFor()

  await value.fill('{"price": 12345678901234567890.10}')
  await page.getByLabel('Type').fill('tick')
  await press(page, 'Add a header')
  await page.getByLabel('Header name').fill('source')
  await page.getByLabel('Header value').fill('a "test"')
  await page.getByLabel('Idempotency key').fill('once')
  await publish.click()
  await page.getByText(/^Stored as /).waitFor()
  await page.locator('.tail li').getByText('{"price":12345678901234567890.10}').waitFor()
  const repeated = page.waitForResponse((response) => response.request().method() === 'POST')
  await publish.click()
  assert.equal((await repeated).status(), 200)
  const response = await (await fetch(`${node.url}/topics/news/messages`)).text()
  assert.ok(response.includes('"price":12345678901234567890.10'), response)
  assert.equal((await node.get('/topics/news')).messages, 1)

  await page.reload()
  await page.locator('.tail summary').click()
  await press(page, 'Edit as new')
  assert.match(await value.inputValue(), /12345678901234567890\.10/)
  await value.fill('2')
  await publish.click()
  await until('the second', async () => (await node.get('/topics/news')).messages === 2)
  const {messages: [, copy]} = await node.get('/topics/news/messages')
  assert.deepEqual([copy.value, copy.type, copy.headers], [2, 'tick', {source: 'a "test"'}])
})

test('JSON is indented without being changed', {skip}, async (t) => {
  const page = await open(t, await Broker.start(t))
  const texts = [
    String.raw`{"a":[],"b":{},"c":[1,{"d":"{\"x\":[1]}\\"}]}`, '12345678901234567890', String.raw`"\\"`, '[]', '{"a":{"a":1e400},"é":-0}',
  ]
  const shown = await page.evaluate(async (texts) => {
    const {jsonFields, prettyPrint} = await import('/console/json.js')
    return texts.map((text) => [text, prettyPrint(text), [...(text.startsWith('{') ? jsonFields(text) : [])]])
  }, texts)
  for (const [text, formatted] of shown) assert.equal(formatted.replaceAll(/\s/g, ''), text)
  assert.deepEqual(shown[0][1].split('\n').slice(0, 5), ['{', '  "a": [],', '  "b": {},', '  "c": [', '    1,'])
  assert.deepEqual(shown[4][2], [['a', '{"a":1e400}'], ['é', '-0']])
})

function row(page, {id}) {
  return page.locator(`[data-id="${id}"]`)
}

/** Waits until the page shows exactly these messages, in this order. */
function expectMessages(page, messages) {
  const shown = () => page.locator('[data-id]').evaluateAll((rows) => rows.map(({dataset}) => dataset.id).join())
  return until(`${messages.length} messages from ${messages[0].id}`, async () => (await shown()) === messages.map(({id}) => id).join())
}

async function publishMany(node, length) {
  const body = Array.from({length}, (_, n) => JSON.stringify({value: {n}})).join('\n')
  const response = await fetch(`${node.url}/topics/news`, {method: 'POST', headers: {'Content-Type': 'application/x-ndjson'}, body})
  return (await response.json()).messages
}

test('a declared policy is marked, and has no buttons to change it', {skip}, async (t) => {
  const settings = join(tempDir(t), 'repl.toml')
  writeFileSync(settings, '[policies."room:*"]\npresence = true\n')
  const node = await Broker.start(t, '--config', settings)
  await node.send('PUT', '/policies/orders:*', {autoCreate: true})
  const page = await open(t, node, '#/topics')
  await press(page, 'Policies')
  await page.getByRole('rowheader', {name: /room:\* ?declared/}).waitFor()
  const buttonsOf = (hasText) => page.getByRole('row').filter({hasText}).getByRole('button').count()
  assert.deepEqual([await buttonsOf('room:*'), await buttonsOf('orders:*')], [0, 2])

  await page.goto(`${node.url}/console#/topics/room:1`)
  await press(page, 'Settings')
  const policy = page.getByRole('region', {name: 'Policy'})
  await policy.getByText('declared').waitFor()
  assert.equal(await policy.getByRole('button').count(), 0)
})

test('the rows of a live view keep no copy of the stream', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  await node.publish('orders', {value: 'first'})
  const page = await open(t, node, '#/topics/orders')
  const waitForRow = (text) => page.locator('.tail li:first-child', {hasText: text}).waitFor()
  await waitForRow('first')

  // With a copy of these 3 MB in each of the later rows, the page would need 120 MB.
  for (let n = 0; n < 60; n++) await node.publish('orders', {value: 'x'.repeat(50_000)})
  for (let n = 0; n < 40; n++) {
    await node.publish('orders', {value: {text: `order ${n} is paid`}})
    await waitForRow(`order ${n} is paid`)
  }

  const devTools = await page.context().newCDPSession(page)
  await devTools.send('HeapProfiler.collectGarbage')
  const {usedSize, embedderHeapUsedSize = 0, backingStorageSize = 0} = await devTools.send('Runtime.getHeapUsage')
  const megabytes = (usedSize + embedderHeapUsedSize + backingStorageSize) / 1e6
  assert.ok(megabytes < 60, `${megabytes} MB`)
})
