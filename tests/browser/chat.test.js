import assert from 'node:assert/strict'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {Accounts} from '../../examples/chat/server/accounts.js'
import {createApp} from '../../examples/chat/server/app.js'
import {Broker as BrokerClient} from '../../examples/chat/server/broker.js'
import {Broker} from './support/broker.js'
import {saveScreenshot} from './support/screenshot.js'
import {browse, hold, skip as noBrowser} from './support/page.js'
import {until} from './support/until.js'

const skip = noBrowser || process.env.NO_CHAT || false
const {Tokens} = skip ? {} : await import('../../examples/chat/server/tokens.js')

const SECRET = '0123456789abcdef'.repeat(4)
const PASSWORD = 'correct horse'

/** The chat's server, with a cluster of three nodes. */
class Chat {
  static async start(t, ...more) {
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
    for (let n = 0; n < 2; n++) await chat.add()
    const tokens = new Tokens(SECRET)
    const headers = {Authorization: `Bearer ${await tokens.forBroker({subject: 'test', admin: true})}`}
    chat.cluster = async (node = first) => (await fetch(`${node.url}/cluster`, {headers})).json()
    await chat.waitForVoters(3)

    const brokers = chat.nodes.map(({url}) => url)
    const broker = new BrokerClient(brokers, tokens)
    const server = createApp({accounts: new Accounts(join(directory, 'accounts.json')), tokens, broker, brokers})
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    t.after(() => {
      broker.close()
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
    await page.fill('[name=name]', name)
    await page.fill('[name=password]', PASSWORD)
    await page.click('button[value=sign-up]')
    return new User(page, name)
  }
}

class User {
  constructor(page, name) {
    this.page = page
    this.name = name
  }

  async open(conversation) {
    await this.page.click(`[data-conversation="${conversation}"]`)
  }

  async say(text) {
    await this.page.fill('#say', text)
    await this.page.press('#say', 'Enter')
  }

  lines() {
    return this.page.locator('#lines .text').allTextContents()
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
  const chat = await Chat.start(t, '--presence-grace', '2s')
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
    const {token} = await (await fetch('/token')).json()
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

test('the chat accepts only its own sessions, until they expire', {skip}, async () => {
  const tokens = new Tokens(SECRET)
  assert.equal(await tokens.userOf(await tokens.forSession('ada', 60)), 'ada')

  const others = [tokens.forBroker({subject: 'ada'}), tokens.forSession('ada', 0), new Tokens('x'.repeat(32)).forSession('ada', 60)]
  for (const other of others) assert.equal(await tokens.userOf(await other), undefined)
})
