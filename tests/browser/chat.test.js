import assert from 'node:assert/strict'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {createClient, createTopic, getTopic, publishAll} from '../../clients/ts/dist/index.js'
import {Accounts} from '../../examples/chat/server/accounts.js'
import {createApp} from '../../examples/chat/server/app.js'
import {Broker as BrokerClient} from '../../examples/chat/server/broker.js'
import {assertAccessible} from './support/axe.js'
import {Broker} from './support/broker.js'
import {saveScreenshot} from './support/screenshot.js'
import {browse, hold, skip as noBrowser} from './support/page.js'
import {until, untilEqual} from './support/until.js'

const skip = noBrowser || process.env.NO_CHAT || false
const {Tokens} = skip ? {} : await import('../../examples/chat/server/tokens.js')

const SECRET = '0123456789abcdef'.repeat(4)
const PASSWORD = 'correct horse'

const PHONE = {width: 320, height: 568}

/** Where the page publishes private messages. */
const PRIVATE = ({pathname}) => pathname === '/messages'

/** The chat's server, with a cluster. */
class Chat {
  static async start(t, {nodes = 3, more = []} = {}) {
    const chat = new Chat()
    const directory = mkdtempSync(join(tmpdir(), 'repl-chat-'))
    t.after(() => rmSync(directory, {recursive: true}))
    const secret = join(directory, 'secret')
    writeFileSync(secret, SECRET)
    // An inbox is a per-user topic, `inbox:USER`, that only its user can read.
    const args = ['--token-secret-file', secret, '--inboxes', '--presence', 'inbox:*', ...more]
    args.push('--sender', 'room:*', '--sender', 'typing:*')
    const first = await Broker.start(t, '--bootstrap', ...args)
    chat.nodes = [first]
    chat.add = async () => chat.nodes.push(await Broker.start(t, '--join', first.peer, ...args))
    for (let n = 1; n < nodes; n++) await chat.add()
    const tokens = new Tokens(SECRET)
    const headers = {Authorization: `Bearer ${await tokens.forBroker({subject: 'test', admin: true})}`}
    chat.cluster = async (node = first) => (await fetch(`${node.url}/cluster`, {headers})).json()
    await chat.waitForVoters(nodes)

    const brokers = chat.nodes.map(({url}) => url)
    const broker = new BrokerClient(brokers, tokens)
    const server = createApp({accounts: new Accounts(join(directory, 'accounts.json')), tokens, broker, brokers})
    const token = () => tokens.forBroker({subject: 'Eve', service: true, publish: '**', subscribe: '**', manage: '**'})
    chat.client = createClient({url: brokers, token})
    chat.createRoom = (room) => broker.createRoom(room)
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    t.after(() => {
      broker.close()
      chat.client.close()
      server.closeAllConnections()
      server.close()
    })
    await broker.createRoom('lobby')
    chat.url = `http://localhost:${server.address().port}/`
    return chat
  }

  /** Waits until there are exactly this many nodes, all voters. */
  async waitForVoters(count) {
    await until(`${count} voters`, async () => {
      const {nodes = []} = await this.cluster()
      return nodes.length === count && nodes.every(({role}) => role !== 'learner')
    })
  }

  /** Signs up a new user in a context of their own. */
  async signUp(t, name, prepare = () => {}) {
    const page = await browse(t, this.url)
    await prepare(page)
    const user = new User(page, name)
    await user.enter('sign-up')
    return user
  }
}

class User {
  constructor(page, name) {
    this.page = page
    this.name = name
  }

  async enter(how) {
    await this.page.fill('[name=name]', this.name)
    await this.page.fill('[name=password]', PASSWORD)
    await this.page.click(`button[value=${how}]`)
    await this.page.locator('#say').waitFor()
  }

  async newTab() {
    const page = await this.page.context().newPage()
    await page.goto(this.page.url())
    return new User(page, this.name)
  }

  /** Makes a proxy reject the tab's private messages, which fails them at once. */
  blockPrivateMessages() {
    return this.page.route(PRIVATE, (route) => route.fulfill({status: 400, headers: {'Access-Control-Allow-Origin': '*'}}))
  }

  hasUnsent(...expected) {
    return untilEqual('unsent messages', () => this.page.locator('#lines .is-failed .text').allTextContents(), expected)
  }

  /** Waits until a line is in the visible part of the conversation. */
  sees(text) {
    const isInView = (line) => {
      const [box, view] = [line, document.getElementById('scroller')].map((each) => each.getBoundingClientRect())
      return box.top >= view.top && box.bottom <= view.bottom
    }
    return until(`${text} to be in view`, () => this.page.getByText(text, {exact: true}).evaluate(isInView))
  }

  async open(conversation) {
    await this.page.click(`[data-conversation="${conversation}"]`)
  }

  async say(text) {
    await this.page.fill('#say', text)
    await this.page.press('#say', 'Enter')
  }

  lines() {
    return this.page.locator('#lines li:not(.is-pending) .text').allTextContents()
  }

  async receives(...expected) {
    await until(`${this.name} receives ${expected}`, async () => same(await this.lines(), expected)).catch(async (cause) => {
      throw new Error(`${this.name} has ${await this.lines()}`, {cause})
    })
  }

  async seesMembers(...members) {
    const list = this.page.locator('#members li')
    await until(`${this.name} sees ${members}`, async () => same(await list.allTextContents(), members))
  }

  async seesStatus(user, state) {
    const dot = this.page.locator(`[data-conversation="@${user}"] .dot`)
    await until(`${this.name} knows that ${user} is ${state}`, async () => {
      return (await dot.count()) === 1 && (await dot.getAttribute('title')) === state
    })
  }

  /** The node that the page is connected to. */
  async connection() {
    return until(`${this.name} is connected`, () => {
      return this.page.evaluate(() => {
        const {dataset, textContent} = document.getElementById('connection')
        return dataset.state === 'live' && textContent.split(' ').at(-1)
      })
    })
  }
}

const same = (one, other) => JSON.stringify(one) === JSON.stringify(other)

test('two people talk in a room and in private, and still have everything after a reload', {skip}, async (t) => {
  const chat = await Chat.start(t, {more: ['--presence-grace', '2s']})
  const ada = await chat.signUp(t, 'Ada')
  await ada.seesMembers('Ada')
  const bob = await chat.signUp(t, 'Bob')
  for (const user of [ada, bob]) await user.seesMembers('Ada', 'Bob')
  await bob.seesStatus('Ada', 'online')
  const sent = ['Is the cluster up?', 'Two of three nodes. I have killed one, to see what happens.']
  await ada.say(sent[0])
  await bob.receives(sent[0])

  await bob.page.type('#say', sent[1])
  await until(
    'Ada to see that Bob is typing',
    async () => (await ada.page.textContent('#typing')) === 'Bob is typing…',
  )
  await bob.page.press('#say', 'Enter')
  await ada.receives(...sent)
  for (const line of ['I would not have noticed.', 'Everything that was sent is here.']) {
    await ada.say(line)
    sent.push(line)
    await bob.receives(...sent)
  }
  await saveScreenshot(ada.page, 'chat')

  await bob.page.focus('[data-conversation="room:lobby"]')
  sent.push('The keyboard focus stays where it is.')
  await ada.say(sent.at(-1))
  await bob.receives(...sent)
  assert.equal(await bob.page.evaluate(() => document.activeElement.dataset.conversation), 'room:lobby')

  await bob.open('@Ada')
  await bob.say('Between us')
  await until(
    'Ada has something to read',
    async () => (await ada.page.locator('[data-conversation="@Bob"] .count').count()) === 1,
  )
  await ada.open('@Bob')
  await ada.receives('Between us')
  await ada.say('Of course')
  await bob.receives('Between us', 'Of course')

  await ada.page.reload()
  await ada.receives('Between us', 'Of course')
  await ada.open('room:lobby')
  await ada.receives(...sent)

  await ada.page.fill('#make-room input', 'garden')
  await ada.page.press('#make-room input', 'Enter')
  // Check the title first: Ada may be alone in the lobby by now, too.
  await until('Ada is in the garden', async () => (await ada.page.textContent('#title')) === 'garden')
  await ada.seesMembers('Ada')
  await ada.say('Anybody here?')
  await bob.open('room:garden')
  await bob.receives('Anybody here?')
  await ada.seesMembers('Ada', 'Bob')
  await bob.page.close()
  await ada.seesStatus('Bob', 'away')
})

test('a message can be sent before the list of users has loaded', {skip}, async (t) => {
  const chat = await Chat.start(t)
  let release
  const ada = await chat.signUp(t, 'Ada', async (page) => (release = await hold(page, '**/people')))
  await ada.say('First')
  await ada.receives('First')
  await chat.signUp(t, 'Bob')
  release()
  await ada.seesMembers('Ada', 'Bob')
  await ada.seesStatus('Bob', 'online')
})

test("when a user's node dies, both users stay online", {skip}, async (t) => {
  const chat = await Chat.start(t)
  const [ada, bob] = [await chat.signUp(t, 'Ada'), await chat.signUp(t, 'Bob')]
  await ada.say('One')
  await bob.receives('One')
  await ada.page.reload()
  await ada.seesStatus('Bob', 'online')
  // Records users that are shown as away, even for a moment.
  await ada.page.evaluate(() => {
    window.away = []
    const look = () =>
      document.querySelectorAll('#people .dot:not(.is-online)').forEach((dot) => window.away.push(dot.title))
    new MutationObserver(look).observe(document.getElementById('people'), {childList: true})
  })

  const url = await bob.connection()
  await chat.nodes.find((node) => node.url === url).kill()
  await ada.say('Two')
  await bob.receives('One', 'Two')
  await bob.say('Three')
  await ada.receives('One', 'Two', 'Three')
  assert.notEqual(await bob.connection(), url)
  // By now, the cluster has removed the dead node's streams.
  const other = chat.nodes.find((node) => node.url !== url)
  await until('the cluster knows that the node is down', async () => {
    return (await chat.cluster(other)).nodes.some(({state}) => state === 'down')
  })
  for (const user of [ada, bob]) await user.seesMembers('Ada', 'Bob')
  assert.deepEqual(await ada.page.evaluate(() => window.away), [])
})

test('the chat continues while three nodes become five, and three again', {skip}, async (t) => {
  const chat = await Chat.start(t)
  const [ada, bob] = [await chat.signUp(t, 'Ada'), await chat.signUp(t, 'Bob')]
  const sent = []
  const talk = async () => {
    for (const user of [ada, bob]) {
      sent.push(`${sent.length + 1}`)
      await user.say(sent.at(-1))
      // Before the other one speaks: a publish that is retried on another node would be overtaken.
      for (const reader of [ada, bob]) await reader.receives(...sent)
    }
  }
  await talk()
  for (const voters of [4, 5]) {
    await chat.add()
    await chat.waitForVoters(voters)
    await talk()
  }
  // Remove the node that Ada is connected to first, unless it is the one that runs the command.
  const [, ...others] = chat.nodes
  const from = await ada.connection()
  others.sort((one, other) => Number(other.url === from) - Number(one.url === from))
  for (const [n, node] of others.slice(0, 2).entries()) {
    const {nodes} = await chat.cluster()
    await chat.nodes[0].clusterCommand('remove', String(nodes.find(({clientUrl}) => clientUrl === node.url).id))
    await chat.waitForVoters(4 - n)
    await talk()
  }
  for (const user of [ada, bob]) await user.seesMembers('Ada', 'Bob')
})

test("several tabs share a stream, and no user can write in another's name", {skip}, async (t) => {
  const chat = await Chat.start(t)
  const ada = await chat.signUp(t, 'Ada')
  await ada.seesMembers('Ada')
  const tabs = await Promise.all([1, 2].map(() => ada.page.context().newPage()))
  for (const page of tabs) {
    await page.goto(chat.url)
    const tab = new User(page, 'Ada')
    await tab.seesMembers('Ada')
  }
  await ada.say('To all tabs')
  for (const page of [ada.page, ...tabs]) await new User(page, 'Ada').receives('To all tabs')

  const statuses = await ada.page.evaluate(async (broker) => {
    const {token} = await (await fetch('/token?user=Ada')).json()
    const post = (url, body, headers) =>
      fetch(url, {
        method: 'POST',
        headers: {'Content-Type': 'application/json', ...headers},
        body: JSON.stringify(body),
      })
    const publish = (topic, message) => post(`${broker}/topics/${topic}`, message, {Authorization: `Bearer ${token}`})
    const forged = {value: {text: 'Forged'}, headers: {'repl.sender': 'Bob'}}
    const responses = [
      await publish('room:lobby', forged),
      await publish('room:lobby', {value: null, end: true}),
      await publish('typing:lobby', {value: null, end: true}),
      await publish('room:lobby', {value: null}),
      await publish('room:lobby', {value: {from: 'Bob', text: 'It was Bob'}}),
      await post('/rooms', {room: 'a:b'}),
      await post('/sign-in', {name: 'Ada', password: 'wrong horse'}),
      await post('/sign-up', {name: 'Ada', password: 'another horse'}),
    ]
    return responses.map(({status}) => status)
  }, chat.nodes[0].url)
  assert.deepEqual(statuses, [201, 403, 403, 201, 201, 400, 401, 409])
  const bob = await chat.signUp(t, 'Bob')
  await bob.receives('To all tabs', 'Forged', 'It was Bob')
  const authors = await bob.page.locator('#lines .by').allTextContents()
  assert.deepEqual(new Set(authors.map((text) => text.split(' · ')[0])), new Set(['Ada']))
  assert.equal((await fetch(`${chat.url}token`)).status, 401)
  const escape = await fetch(`${chat.url}client/..%2f..%2f..%2f..%2fCargo.toml`)
  assert.equal(escape.status, 404)
})

test('the chat fits a phone, and shows the cluster', {skip}, async (t) => {
  const chat = await Chat.start(t)
  const ada = await chat.signUp(t, 'Ada')
  await ada.page.setViewportSize({width: 375, height: 667})
  await ada.page.emulateMedia({colorScheme: 'dark'})
  await ada.say('From a phone')
  await ada.receives('From a phone')
  await saveScreenshot(ada.page, 'chat-phone')
  await ada.page.locator('#sidebar').waitFor({state: 'hidden'})
  await ada.page.click('#menu')
  await ada.page.click('[data-conversation="room:lobby"]')
  await ada.page.locator('#sidebar').waitFor({state: 'hidden'})
  assert.equal(await ada.page.evaluate(() => document.documentElement.scrollWidth > innerWidth), false)
  await ada.page.click('#show-info')
  await until('three nodes to be shown', async () => (await ada.page.locator('#nodes tr').count()) === 3)
  await until('a leader', async () => /leader/.test(await ada.page.textContent('#nodes')))
  await ada.page.click('#info button')
  await ada.page.locator('#info').waitFor({state: 'hidden'})
})

test('a message that is not sent stays in its conversation, and is stored once when two tabs send it again', {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  const [bob, ada] = [await chat.signUp(t, 'Bob'), await chat.signUp(t, 'Ada')]
  await ada.blockPrivateMessages()
  await ada.open('@Bob')
  for (const text of ['One', 'Two', 'Never mind']) await ada.say(text)
  await ada.hasUnsent('One', 'Two', 'Never mind')
  await assertAccessible(ada.page, 'unsent messages')
  await ada.page.getByText('Discard').last().click()
  await ada.page.fill('#say', 'A private draft')

  await ada.open('room:lobby')
  assert.equal(await ada.page.inputValue('#say'), '')
  assert.equal(await ada.page.textContent('#lines'), '')
  await ada.page.locator('[data-conversation="@Bob"] [title="not sent"]').waitFor()
  await ada.open('@Bob')
  assert.equal(await ada.page.inputValue('#say'), 'A private draft')

  const tab = await ada.newTab()
  await tab.hasUnsent('One', 'Two')
  const release = await hold(tab.page, PRIVATE)
  await tab.page.getByText('Send again').first().click()
  await ada.page.unroute(PRIVATE)
  await ada.page.getByText('Send again').first().click()
  await ada.receives('One')
  release()
  // A client publishes in order, so this follows the tab's held message.
  await tab.page.getByText('Send again').click()
  await bob.open('@Ada')
  for (const user of [ada, tab, bob]) await user.receives('One', 'Two')
  await ada.hasUnsent()
  assert.equal((await getTopic(chat.client, 'inbox:Bob')).messages, 2)

  // As after the broker has forgotten the idempotency key.
  const values = [{id: 'late', text: 'Late'}, {id: 'late', text: 'Late'}, {text: 'End'}]
  await publishAll(chat.client, values.map((value) => ({topic: 'inbox:Bob', value})))
  await bob.open('@Eve')
  await bob.receives('Late', 'End')
})

test("signing out on a phone ends every tab and its token, but not the user's other browser", {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  const ada = await chat.signUp(t, 'Ada')
  const laptop = new User(await browse(t, chat.url), 'Ada')
  await laptop.enter('sign-in')
  const tab = await ada.newTab()
  // Only the broker can end this tab.
  await ada.page.context().addInitScript(() => (BroadcastChannel.prototype.addEventListener = () => {}))
  const deaf = await ada.newTab()
  await deaf.connection()
  const fetchToken = (user) => ada.page.evaluate(async (user) => (await fetch(`/token?user=${user}`)).json(), user)
  assert.deepEqual(await fetchToken('Bob'), {error: 'Another user has signed in.'})
  const headers = {Authorization: `Bearer ${(await fetchToken('Ada')).token}`}
  const readInbox = async () => (await fetch(`${chat.nodes[0].url}/topics/inbox:Ada/messages`, {headers})).status
  assert.equal(await readInbox(), 200)

  await ada.page.setViewportSize(PHONE)
  await ada.page.click('#sign-out')
  for (const {page} of [ada, tab, deaf]) await page.locator('#login').waitFor()
  await untilEqual('the token to be revoked', readInbox, 401)
  await laptop.say('Still here')
  await laptop.receives('Still here')
})

test('without the broker, the page claims nothing, keeps a message, and can sign out in every tab', {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  const [, ada] = [await chat.signUp(t, 'Bob'), await chat.signUp(t, 'Ada')]
  await ada.page.locator('.dot.is-online').waitFor()
  await ada.page.click('#show-info')
  await ada.page.locator('#nodes tr').waitFor()

  await chat.nodes[0].kill()
  await ada.page.getByText('The cluster can’t be reached.').waitFor()
  await ada.page.click('#info button')
  await ada.page.getByText('offline, reconnecting').waitFor()
  assert.equal(await ada.page.locator('.dot:visible, #members:visible').count(), 0)
  await ada.say('Anybody?')
  await ada.page.getByText('Sending…').waitFor()
  await ada.page.reload()
  await ada.hasUnsent('Anybody?')

  const tab = await ada.newTab()
  await tab.hasUnsent('Anybody?')
  const questions = []
  ada.page.on('dialog', (dialog) => questions.push(dialog.message()) && dialog.accept())
  await ada.page.click('#sign-out')
  for (const {page} of [ada, tab]) await page.locator('#login').waitFor()
  assert.match(questions.join(), /not sent/)
  assert.deepEqual(await tab.page.evaluate(() => Object.keys(localStorage)), [])
})

test('a long room opens at its newest line, follows unless scrolled up, and reaches its first line', {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  const texts = Array.from({length: 120}, (_, n) => `Line ${n + 1}`)
  const publish = (...texts) => publishAll(chat.client, texts.map((text) => ({topic: 'room:lobby', value: {text}})))
  await publish(...texts)
  const ada = await chat.signUp(t, 'Ada')
  await ada.sees('Line 120')
  await publish('New', 'Newer', 'Newest')
  await ada.sees('Newest')

  for (const [oldest, older] of [['Line 71', 'Line 21'], ['Line 21', 'Line 1']]) {
    await ada.page.locator('#older').click()
    await ada.page.getByText(older, {exact: true}).waitFor()
    await ada.sees(oldest)
  }
  await ada.page.locator('#older').waitFor({state: 'hidden'})
  const position = () => ada.page.getByText('Line 21').boundingBox()
  const before = await position()
  await publish('Unseen')
  await ada.receives(...texts, 'New', 'Newer', 'Newest', 'Unseen')
  assert.ok(Math.abs((await position()).y - before.y) < 2)

  await ada.say('Mine')
  await ada.sees('Mine')
})

test('missing messages are reported in their own room', {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  await createTopic(chat.client, 'room:short', {maxMessages: 1})
  await chat.client.publish('room:short', {text: 'Seen'})
  // Without a worker, the tab itself requests the stream, where it can be held.
  const ada = await chat.signUp(t, 'Ada', (page) => page.addInitScript(() => delete window.SharedWorker))
  await ada.open('room:short')
  await ada.receives('Seen')

  const release = await hold(ada.page, ({pathname}) => pathname === '/sse')
  await chat.nodes[0].kill()
  await chat.nodes[0].run()
  for (const text of ['Gone', 'Kept']) await chat.client.publish('room:short', {text})
  release()
  await ada.page.getByText('Some messages are missing here').waitFor()
  await ada.open('room:lobby')
  assert.equal(await ada.page.textContent('#lines'), '')
})

test('a private message that came while the user was away is unread until they open it, in any tab', {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  const ada = await chat.signUp(t, 'Ada')
  await ada.page.goto('about:blank')
  const publish = (text) => chat.client.publish('inbox:Ada', {text})
  for (const text of ['One', 'Two']) await publish(text)
  await ada.page.clock.setSystemTime(Date.now() + 60_000)
  await ada.page.goto(chat.url)
  const unread = () => ada.page.locator('[data-conversation="@Eve"] .count').allTextContents()
  await untilEqual('two unread messages', unread, ['2'])

  const tab = await ada.newTab()
  await tab.open('@Eve')
  await untilEqual('the other tab to notice', unread, [])
  await tab.page.close()
  await publish('Three')
  await ada.page.reload()
  await untilEqual('only the new one to be unread', unread, ['1'])
})

test('the address opens only a room or a person that exists', {skip}, async (t) => {
  const chat = await Chat.start(t, {nodes: 1})
  const ada = await chat.signUp(t, 'Ada')
  await chat.createRoom('garden')
  await ada.page.goto(`${chat.url}#room:garden`)
  await untilEqual('the garden', () => ada.page.textContent('#title'), 'garden')

  for (const [n, unknown] of ['@Nobody', 'room:nowhere', '100%'].entries()) {
    // The query makes this a new page.
    await ada.page.goto(`${chat.url}?${n}#${unknown}`)
    await ada.page.getByText(`“${unknown}” was not found`).waitFor()
    assert.equal(await ada.page.textContent('#title'), 'lobby')
    assert.doesNotMatch(await ada.page.textContent('#sidebar'), /Nobody|nowhere/)
  }
})

test('the chat accepts only its own sessions, until they expire', {skip}, async () => {
  const tokens = new Tokens(SECRET)
  assert.equal(await tokens.userOf(await tokens.forSession('ada', 60)), 'ada')

  const others = [tokens.forBroker({subject: 'ada'}), tokens.forSession('ada', 0), new Tokens('x'.repeat(32)).forSession('ada', 60)]
  for (const other of others) assert.equal(await tokens.userOf(await other), undefined)
})
