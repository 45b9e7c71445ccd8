import assert from 'node:assert/strict'
import {randomUUID} from 'node:crypto'
import {test} from 'node:test'

import {Balancer} from '../browser/support/balancer.js'
import {leaderOf} from '../browser/support/broker.js'
import {until} from '../browser/support/until.js'
import {startApplication} from './support/application.js'
import {PROTOCOL_VERSIONS, HUB_PATH, startHub} from './support/hub.js'
import {PUBLISHERS} from './support/publishers.js'
import {BOOKS, SUBSCRIBERS, TURBO_BOOKS} from './support/subscribers.js'

/** Subscribers have Ada's token. */
const ADA = 'https://example.com/users/ada'
const BOB = 'https://example.com/users/bob'

/** Book titles that each publisher sends in each phase of a test. */
const TITLES = 6

/** Spares the tests the seconds that clients wait by default before they reconnect. */
const RETRY_MS = 100

/** More than the subscribers open before a node is killed. */
const CONNECTIONS_MAX = 32

const skip = SUBSCRIBERS.every(({skip}) => skip) && SUBSCRIBERS.at(-1).skip

for (const protocol of PROTOCOL_VERSIONS) {
  test(`${protocol.name}: no update is lost or duplicated when the leader is killed`, {skip}, (t) =>
    check(t, protocol, {killsLeader: true}))

  test(`${protocol.name}: no update is lost or duplicated when the node serving the streams is killed`, {skip}, (t) =>
    check(t, protocol, {killsLeader: false}))

  test(`${protocol.name}: streams resume on another node after an id that the publisher chose`, {skip}, (t) =>
    check(t, protocol, {killsLeader: false, hasOwnIds: true}))
}

test('streams that have had no update miss none while they reconnect', {skip}, (t) =>
  check(t, PROTOCOL_VERSIONS[1], {killsLeader: false, isQuiet: true}))

/**
 * Runs all Mercure clients at once, and kills a node while they publish. Streams start on one follower. Publishers use
 * the other, which survives: none of them retries a request whose connection broke.
 *
 * @param {import('node:test').TestContext} t
 * @param {import('./support/hub.js').ProtocolVersion} protocol
 * @param {{killsLeader: boolean, hasOwnIds?: boolean, isQuiet?: boolean}} scenario `isQuiet`: the node dies before
 *   the first update.
 */
async function check(t, protocol, {killsLeader, hasOwnIds = false, isQuiet = false}) {
  const origin = await startApplication(t)
  const nodes = await startHub(t, origin)
  const leader = await until('a leader', () => leaderOf(nodes))
  const [serving, survivor] = nodes.filter((node) => node !== leader)
  // The balancer goes through its list in turn, so all streams start on one node.
  const balancer = await Balancer.start(t, [...Array(CONNECTIONS_MAX).fill(serving), survivor, leader])

  const hub = balancer.url + HUB_PATH
  const context = {t, protocol, hub, origin, token: protocol.token(hub, 'subscribe', protocol.itemsOf(ADA))}
  const readers = await startAll(SUBSCRIBERS, ({start}) => start(context))
  const url = survivor.url + HUB_PATH
  const token = protocol.token(url, 'publish', '*')
  const publishers = await startAll(PUBLISHERS, ({name, start}) => new TitlePublisher(name, start(t, url, token), hasOwnIds))
  const [first] = publishers.values()
  const write = () => Promise.all([...publishers.values()].map((publisher) => publisher.write(TITLES)))

  /** Publishes a title after all others, and waits until every subscriber has it. */
  async function catchUp() {
    await first.write(1)
    const last = first.titles.at(-1)
    for (const [name, read] of readers) await until(`${last} in ${name}`, async () => (await read()).includes(last))
  }

  if (!isQuiet) {
    await write()
    await catchUp()
  }
  assert.deepEqual(nodes.filter((node) => balancer.serves(node)), [serving])

  async function kill() {
    const before = first.titles.length
    await until('publishes under way', () => isQuiet || first.titles.length > before)
    await (killsLeader ? leader : serving).kill()
    // Keeps subscribers out during the next phase, so that each has missed updates when it returns.
    if (!killsLeader) balancer.goOffline()
  }

  await (isQuiet ? kill() : Promise.all([write(), kill()]))
  await write()
  balancer.goOnline()
  await write()
  await catchUp()
  // Once more, now that every stream is live again.
  await catchUp()

  for (const {name, skip} of PUBLISHERS) {
    await t.test(`${name} got a new id for each update`, {skip}, () => {
      const {ids} = publishers.get(name)
      assert.deepEqual([...new Set(ids.filter(Boolean))], ids)
    })
  }
  for (const {name, skip} of SUBSCRIBERS) {
    await t.test(`${name} got what it may read, once and in order`, {skip}, async () => {
      const titles = await readers.get(name)()
      // A stable sort by publisher keeps the order of each one's titles.
      const rank = (title) => [...publishers.keys()].indexOf(title.split(' ')[0])
      const expected = [...publishers.values()].flatMap(({titles}) => titles)
      assert.deepEqual(titles.toSorted((one, other) => rank(one) - rank(other)), expected)
    })
  }
}

/** Starts the clients that can run, and returns the results by name. */
async function startAll(clients, start) {
  const started = new Map()
  for (const client of clients) if (!client.skip) started.set(client.name, await start(client))
  return started
}

/** A publisher of numbered titles, with a record of what the hub acknowledged. */
class TitlePublisher {
  /** @type {string[]} The titles that Ada may read. */
  titles = []
  /** @type {string[]} */
  ids = []
  #name
  #publish
  #hasOwnIds

  /**
   * @param {string} name
   * @param {import('./support/publishers.js').Publish} publish
   * @param {boolean} hasOwnIds Whether the publisher chooses ids, and not the hub.
   */
  constructor(name, publish, hasOwnIds) {
    this.#name = name
    this.#publish = publish
    this.#hasOwnIds = hasOwnIds
  }

  /** Publishes one title for Bob alone, then `count` that alternate between public and private to Ada. */
  async write(count) {
    await this.#send(`${this.#name} for Bob`, BOB)
    for (let n = 0; n < count; n++) {
      const title = `${this.#name} ${this.titles.length}: café + 100% 📚`
      await this.#send(title, n % 2 === 0 ? undefined : ADA)
      this.titles.push(title)
    }
  }

  /** Publishes a title as JSON and as HTML, each of several lines. With a user, both are private. */
  async #send(title, user) {
    const html = `<turbo-stream action="append" target="titles">
      <template><li>${title}</li></template>
    </turbo-stream>`
    for (const [collection, data] of [[BOOKS, JSON.stringify({title}, null, 2)], [TURBO_BOOKS, html]]) {
      const update = {topics: [`${collection}/1`], data, private: Boolean(user), retry: RETRY_MS}
      if (user) update.topics.push(`${user}/1`)
      if (this.#hasOwnIds) update.id = `${collection}/1?revision=${randomUUID()}`
      const id = await this.#publish(update)
      if (this.#hasOwnIds) assert.equal(id, update.id)
      this.ids.push(id)
    }
  }
}
