// The console claims only what it knows, shows values as they were published, and accepts the text that it prints.

import assert from 'node:assert/strict'
import test from 'node:test'

import {Broker, startCluster} from './support/broker.js'
import {issuer, open, press, signIn} from './support/console.js'
import {skip} from './support/page.js'
import {Subscriber} from './support/subscriber.js'
import {until, untilEqual} from './support/until.js'

/** JSON that `JSON.parse` and `JSON.stringify` would change in four ways. */
const FRAGILE_JSON = '{"b":1.0,"2":12345678901234567890,"1":"a  b","b":1e3}'

/** Sends JSON as it is written, and returns the text of the response. */
async function sendText(node, method, path, body) {
  const response = await fetch(node.url + path, {method, headers: {'Content-Type': 'application/json'}, body})
  assert.ok(response.ok, `${method} ${path}: ${response.status}`)
  return response.text()
}

async function find(page, text, from = '') {
  await page.getByLabel('Containing').fill(text)
  await page.getByLabel('From').fill(from)
  await press(page, 'Find')
}

/** Waits until the list has exactly the messages with these sequence numbers. */
function expectRows(page, ...seqs) {
  return untilEqual('the rows', () => page.locator('.tail summary small').allTextContents(), seqs.map((seq) => `#${seq}`))
}

const expectEmpty = (page, text) => page.locator(`.tail:empty[data-empty="${text}"]`).waitFor()
const expectText = (page, text) => page.getByText(text).filter({visible: true}).first().waitFor()

test("a topic's search accepts what the console prints, and says what it found", {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  const first = await node.publish('news', {value: {order: 7, text: 'a,b'}})
  await until('a later time', () => Date.now() > Date.parse(first.createdAt))
  const {id} = await node.publish('news', {value: {order: 42, items: [1, 2], text: 'a, b\u202e'}, type: 'paid', headers: {city: 'Bonn'}})
  const page = await open(t, node, '#/topics/news')

  await t.test('text of an open message', async () => {
    const texts = ['"order": 42', '{"order": 42, "items": [1, 2]', '"items": [   1,   2 ],', '"type": "paid"', '"city": "Bonn"', 'a, b', 'b\\u202e', `"${id}"`]
    for (const text of texts) {
      await find(page, text)
      await expectText(page, '1 of 2 messages')
      await expectRows(page, 2)
    }
  })

  await t.test('no match', async () => {
    await find(page, '"order": 4 2')
    await expectEmpty(page, 'No retained message contains this text.')
    await find(page, '', 'now')
    await expectEmpty(page, 'No messages are retained from there on.')
  })

  await t.test('an id that does not exist yet, and one of another cluster', async () => {
    await find(page, '', `${id}99`)
    await expectText(page, 'No message has this id yet.')
    await find(page, '', 'aaaaaaaa-2')
    await expectText(page, 'belongs to another cluster')
  })

  await t.test('the id, number and time of a message, also days and years later', async () => {
    for (const from of [`"${id}",`, `${id}.`, '#2']) {
      await find(page, '', from)
      await expectRows(page, 2)
    }
    for (const [days, form] of [[2, /^\d+ \w+ /], [800, /^\d+ \w+ \d{4} /]]) {
      await page.clock.setFixedTime(Date.now() + days * 86_400_000)
      await find(page, '')
      const time = await page.locator(`[data-id="${id}"] time`).textContent()
      assert.match(time, form)
      await find(page, '', time)
      await expectRows(page, 2)
    }
  })

  await t.test('a day that the month lacks is refused', async () => {
    await find(page, '', '31 Feb 11:00')
    await expectText(page, 'Send a cursor')
  })
})

test('the list of messages has only those that the topic retains, or marks the others', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  const publish = () => node.publish('news', {value: 1})
  const retain = (maxMessages) => node.send('PATCH', '/topics/news', {retention: {maxMessages}})
  // After a restart, positions are far beyond the number of messages.
  await node.kill()
  await node.run()
  for (let n = 0; n < 4; n++) await publish()
  const page = await open(t, node, '#/topics/news')
  await expectRows(page, 4, 3, 2, 1)

  await retain(2)
  await expectRows(page, 4, 3)
  await expectText(page, '2 messages · newest first')

  await press(page, 'Pause')
  await publish()
  await page.locator('.tail li', {hasText: '#3'}).getByText('not retained').waitFor()
  await press(page, 'Resume')
  await expectRows(page, 5, 4)

  await retain(0)
  await expectEmpty(page, 'No messages are retained.')
  await page.getByLabel('Value, as JSON').fill('1')
  await press(page, 'Publish')
  await expectText(page, /^Published as /)
  await page.locator('.tail li', {hasText: '#6'}).getByText('not retained').waitFor()

  await node.delete('news')
  await expectRows(page)
  await press(page, 'Members')
  await expectText(page, "The members can't be listed without the topic.")
})

test('values, headers and settings are shown and sent back unchanged', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  const message = `"value":${FRAGILE_JSON},"headers":{"z":"a\\nb","2":"x","1":"y","z":"c"}`
  const stored = await sendText(node, 'POST', '/topics/news', `{${message}}`)
  const page = await open(t, node, '#/topics/news')

  await t.test('a message and its copy', async () => {
    assert.equal(await page.locator('.tail summary code').innerText(), FRAGILE_JSON)
    await page.locator('.tail summary').click()
    await press(page, 'Edit as new')
    await page.getByLabel('Idempotency key').fill('once')
    await press(page, 'Publish')
    await expectText(page, /^Stored as /)
    assert.ok((await sendText(node, 'GET', '/topics/news/messages')).includes(`"seq":2,${message}`))
  })

  await t.test('a duplicate is not reported as stored', async () => {
    await press(page, 'Publish')
    await expectText(page, /^Nothing new was published: this key was already used for \w+-2\.$/)
  })

  await t.test('large limits', async () => {
    await sendText(node, 'PUT', '/policies/news', '{"retention":{"maxMessages":18446744073709551615}}')
    await node.send('PATCH', '/topics/news', {retention: {maxMessages: 1_234_567, maxBytes: 12_345_678}})
    await expectText(page, 'of 1234567 messages')
    await expectText(page, 'of 12345678 B')
    await press(page, 'Settings')
    await expectText(page, '18446744073709551615')
    await press(page, 'Edit policy…')
    await page.getByRole('dialog').getByLabel('Max size').fill('9007199254740993 B')
    await press(page, 'Save')
    await expectText(page, '9007199254740993 B')
    assert.match(await sendText(node, 'GET', '/policies/news'), /"maxMessages":18446744073709551615,"maxBytes":9007199254740993/)

    await press(page, 'Edit settings…')
    await page.getByLabel('Max messages').fill('7654321 messages')
    await press(page, 'Save')
    await expectText(page, 'of 7654321 messages')
  })

  await t.test('a name that is shown with escapes, and an id in quotes', async (t) => {
    new Subscriber(t, node, `/sse?topic=news&as=${encodeURIComponent('a\u202eb ')}`)
    await page.goto(`${node.url}/console#/streams`)
    const shown = await page.locator('tbody th a').textContent()
    await page.goto(`${node.url}/console#/users`)
    await page.getByLabel(/^User/).fill(shown)
    await page.getByLabel('Message id').fill(`"${JSON.parse(stored).id}",`)
    await press(page, 'Look up')
    await page.getByText('connected', {exact: true}).waitFor()
    await expectText(page, /\(node 1, opened at [^TZ]+\) began after/)
  })

  await t.test('a low rate', async () => {
    assert.equal(await page.evaluate(async () => (await import('/console/format.js')).rate(0.01)), '< 0.1')
  })
})

test("members' data is shown as their tokens have it", {skip}, async (t) => {
  const {flags, token} = issuer(t)
  const node = await Broker.start(t, ...flags)
  const operator = token('olga', '--admin', '--manage', '**', '--subscribe', '**')
  await node.send('POST', '/topics', {name: 'chat', presence: true}, {Authorization: `Bearer ${operator}`})
  for (const [user, data] of [['ada', FRAGILE_JSON], ['bob', 'false']]) {
    const headers = {Authorization: `Bearer ${token(user, '--subscribe', 'chat', '--data', data)}`}
    // It fails when the node is killed.
    ;(await fetch(`${node.url}/sse?topic=chat`, {headers})).text().catch(() => {})
  }
  const page = await open(t, node, '#/topics/chat')
  await signIn(page, operator)
  await press(page, 'Members')
  await untilEqual('the data', () => page.locator('[data-label=Data]').allInnerTexts(), [FRAGILE_JSON, 'false'])
})

test('lists drop outdated rows, and a new topic is never shown as missing', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.send('PUT', '/policies/news', {presence: true})
  await node.send('POST', '/revocations', {subject: 'eve'})
  const page = await open(t, node)

  await t.test('a last page that has become empty', async (t) => {
    const subscribers = Array.from({length: 51}, () => new Subscriber(t, node, '/sse?topic=news'))
    await until('all streams', () => subscribers.every(({isReady}) => isReady))
    await page.goto(`${node.url}/console#/streams`)
    await press(page, 'Next')
    await untilEqual('the second page', () => page.locator('tbody tr').count(), 1)
    const address = await page.locator('tbody th small').textContent()
    subscribers.find(({socket}) => address.endsWith(`:${socket.localPort}`)).socket.destroy()
    await untilEqual('the first page', () => page.locator('tbody tr').count(), 50)
  })

  await t.test('a topic that was just created', async () => {
    await page.goto(`${node.url}/console#/topics`)
    await press(page, 'New topic…')
    await page.getByLabel('Name', {exact: true}).fill('news')
    await page.evaluate(() => new MutationObserver(() => (window.wasMissing ||= document.body.textContent.includes('does not exist')))
      .observe(document.body, {childList: true, subtree: true}))
    await press(page, 'Create')
    await expectText(page, /^Created /)
    assert.equal(await page.evaluate(() => window.wasMissing), false)
  })

  await t.test('a request that fails', async (t) => {
    new Subscriber(t, node, '/sse?topic=news&as=ada')
    const isApi = ({pathname}) => !pathname.startsWith('/console')
    for (const [view, tab] of [['streams'], ['streams/revocations'], ['users?user=ada'], ['topics', 'Policies'], ['topics/news', 'Members']]) {
      await page.goto(`${node.url}/console#/${view}`)
      if (tab) await press(page, tab)
      const rows = page.getByRole('rowheader')
      await rows.first().waitFor()
      await page.route(isApi, (route) => route.abort())
      await expectText(page, /^The node did not respond\.$/)
      assert.equal(await rows.count(), 0, view)
      await page.unroute(isApi)
    }
  })
})

test('the list of messages is not called live while its node hangs or has no leader', {skip}, async (t) => {
  const [hung, ...others] = await startCluster(t)
  await hung.create('news')
  const page = await open(t, hung, '#/topics/news')
  const status = (text) => page.getByRole('region', {name: 'Messages'}).getByText(text, {exact: true})
  await status('live').waitFor()

  const reopened = page.waitForRequest((request) => request.url().includes('/sse?') && !request.url().startsWith(hung.url))
  // The stream's own timeout never fires, so only the loss of the node can end it.
  await page.evaluate(() => {
    const {setTimeout} = window
    window.setTimeout = (action, delayMs) => (delayMs > 30_000 ? 0 : setTimeout(action, delayMs))
  })
  const before = await hung.publish('news', {value: 'before'})
  await page.locator(`[data-id="${before.id}"]`).waitFor()
  process.kill(hung.pid, 'SIGSTOP')
  const url = (await reopened).url()
  const survivor = others.find((node) => url.startsWith(node.url))
  await survivor.publish('news', {value: 'after'})
  await expectRows(page, 2, 1)
  await status('live').waitFor()

  await others.find((node) => node !== survivor).kill()
  await expectText(page, 'Nothing can be written.')
  // A node without a leader keeps an open stream, but refuses a new one.
  assert.match(await status(/^(live|reconnecting|no writes)$/).textContent(), /reconnecting|no writes/)
  await page.getByRole('link', {name: 'Streams'}).click()
  await expectText(page, 'No streams are open on the nodes that answered.')
  await expectText(page, /streams? on reachable nodes/)
  await page.getByRole('link', {name: 'Cluster'}).click()
  await expectText(page, 'lag unknown')
})
