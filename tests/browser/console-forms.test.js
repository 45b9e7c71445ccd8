// The console's forms do only what the operator means, and its pages say why they can't load.

import assert from 'node:assert/strict'
import test from 'node:test'

import {Broker} from './support/broker.js'
import {checkAccessibility, issuer, open, press, signIn} from './support/console.js'
import {skip} from './support/page.js'
import {until} from './support/until.js'

/** Presses "Save", and waits until the form has closed. */
async function save(page) {
  await press(page, 'Save')
  await page.getByRole('dialog').waitFor({state: 'detached'})
}

test('the policy form changes and resets only the settings that were edited', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.send('PUT', '/policies/orders:*', {retention: {maxMessages: 5, maxBytes: 1024}, presence: true})
  const page = await open(t, node, '#/topics')
  await press(page, 'Policies')
  await press(page, 'Edit the policy for orders:*')
  await node.send('PUT', '/policies/orders:*', {retention: {maxMessages: 9, maxBytes: 1024}, presence: true, autoCreate: true})
  await page.getByLabel('Max size').fill('')
  await page.getByLabel('Max age').fill('1.5 h')
  await page.getByRole('combobox', {name: 'Presence'}).selectOption('default')
  await save(page)
  assert.deepEqual(await node.get('/policies/orders:*'), {pattern: 'orders:*', retention: {maxMessages: 9, maxAgeSeconds: 5400}, autoCreate: true})

  await press(page, 'Edit the policy for orders:*')
  await fetch(`${node.url}/policies/orders:*`, {method: 'DELETE'})
  await press(page, 'Save')
  await page.getByText('This policy was deleted in the meantime.').waitFor()
})

test('an ambiguous number is refused with its meanings, and pasted spaces are ignored', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await open(t, node, '#/topics')
  await press(page, 'Policies')
  await press(page, 'New policy…')
  await page.getByLabel('Pattern').fill(' orders:*\u200b ')
  for (const [label, text, message] of [
    ['Max messages', '20.000', 'could mean 20 or 20000.'],
    ['Max messages', '20,000', 'could mean 20 or 20000.'],
    ['Max messages', '1.5', 'takes a value such as'],
    ['Max size', '1,5 GiB', 'could mean 1.5 GiB or 15 GiB.'],
    ['Max size', '1.125 GiB', 'could mean 1.1250 GiB or 1125 GiB.'],
    ['Max age', '30', 'could mean 30 s or 30 d.'],
  ]) {
    await page.getByLabel(label).fill(text)
    await press(page, 'Save')
    await page.getByRole('dialog').getByRole('status').getByText(message).waitFor()
    await page.getByLabel(label).fill('')
  }
  await page.getByLabel('Max size').fill('1.1250 KiB')
  await save(page)
  assert.deepEqual((await node.get('/policies')).policies, [{pattern: 'orders:*', retention: {maxBytes: 1152}}])

  await press(page, 'New topic…')
  await page.getByLabel('Name', {exact: true}).fill('news ')
  await press(page, 'Create')
  await page.getByRole('heading', {name: 'news', exact: true}).waitFor()
})

test('the topic form asks before it deletes messages, and only then', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const page = await open(t, node, '#/topics/news')
  const question = page.getByRole('dialog', {name: 'Delete messages?'})
  await press(page, 'Settings')
  await press(page, 'Edit settings…')
  for (let n = 0; n < 5; n++) await node.publish('news', {value: 'x'.repeat(1000)})
  const before = await node.get('/topics/news')
  const {messages: [newest]} = await node.get('/topics/news/messages?reverse=true')
  await until('messages of an age of a second', () => Date.now() > Date.parse(newest.createdAt) + 2000)

  for (const [label, text, loss] of [
    ['Max messages', '2', 'deletes 3 of 5 messages.'],
    ['Max size', '2 KiB', 'deletes the oldest of 5 messages'],
    ['Max age', '1 s', 'deletes 5 of 5 messages.'],
    ['Deleted when idle for', '1 h', 'is deleted with its 5 messages'],
  ]) {
    const original = await page.getByLabel(label).inputValue()
    await page.getByLabel(label).fill(text)
    await press(page, 'Save')
    await question.getByText(loss).waitFor()
    await press(question, 'Cancel')
    await page.getByText('Nothing was changed.').waitFor()
    await page.getByLabel(label).fill(original)
  }
  const {messages, retention, expireAfterSeconds} = await node.get('/topics/news')
  assert.deepEqual([messages, retention, expireAfterSeconds], [5, before.retention, undefined])

  await page.getByLabel('Max messages').fill('5')
  await page.getByLabel('Max age').fill('1 h')
  await save(page)

  await press(page, 'Edit settings…')
  await page.getByLabel('Max messages').fill('2')
  await press(page, 'Save')
  await question.waitFor()
  await checkAccessibility(page, 'the question')
  await press(question, 'Delete messages')
  await until('two messages', async () => (await node.get('/topics/news')).messages === 2)
})

test('a revocation ignores pasted spaces, and says whether the user had streams', {skip}, async (t) => {
  const {flags, token} = issuer(t)
  const node = await Broker.start(t, ...flags)
  const page = await open(t, node, '#/streams')
  const subscribe = (user) => fetch(`${node.url}/sse?topic=chat`, {headers: {Authorization: `Bearer ${token(user, '--subscribe', 'chat')}`}})
  const streams = [await subscribe('bob'), await subscribe('ada ')]
  async function revoke(message) {
    await press(page, 'Revoke')
    await page.getByText(`Revoked. The user had ${message}.`).waitFor()
    await press(page, 'Close')
  }
  await signIn(page, token('olga', '--admin'))

  for (const [user, message] of [['bob ', '1 open stream'], ['bobb', 'no open streams']]) {
    await press(page, 'Revoke a user…')
    await page.getByRole('textbox', {name: 'User'}).fill(user)
    await revoke(message)
  }
  // A name that really has a space is revoked from its row.
  await press(page, 'Revoke ada')
  await revoke('1 open stream')
  for (const stream of streams) assert.match(await stream.text(), /event: repl\.auth\n.*revoked/s)
})

test('the pages of topics say why a node that is cut off fails their reads, and recover', {skip}, async (t) => {
  const node = await Broker.start(t)
  // More topics than a status sample has. The last one has to be requested.
  await Promise.all(Array.from({length: 200}, (_, n) => node.create(`orders:${n}`)))
  await node.send('POST', '/topics', {name: 'room', presence: true})
  await node.send('POST', '/topics', {name: 'chat', presence: true})
  const detail = 'This node is cut off.'
  const isRead = ({pathname}) => /^\/(topics|policies)/.test(pathname)
  const page = await open(t, node)
  const reason = (within = page) => within.getByText(detail).filter({visible: true}).waitFor()
  await page.route(isRead, (route) => route.fulfill({status: 503, json: {detail}}))

  await page.goto(`${node.url}/console#/topics`)
  await reason()
  await press(page, 'Policies')
  await reason()

  await page.goto(`${node.url}/console#/topics/chat`)
  await page.getByText(/^Created /).waitFor()
  await press(page, 'Members')
  await reason(page.getByRole('region', {name: 'Members'}))
  await press(page, 'Settings')
  await reason(page.getByRole('region', {name: 'Policy'}))

  await page.goto(`${node.url}/console#/topics/room`)
  await page.getByRole('heading', {name: 'room'}).waitFor()
  await reason()
  assert.equal(await page.getByText('This topic does not exist.').count(), 0)
  assert.equal(await page.locator('main.stale').count(), 0)

  await page.unroute(isRead)
  await page.getByText(/^Created /).waitFor()
  assert.equal(await page.getByText(detail).count(), 0)
})
