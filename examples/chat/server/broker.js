import {createClient, createTopic} from '../../../clients/ts/dist/index.js'

/** How long to retry while a page waits for the response. */
const RETRY = {patienceMs: 10_000}

/**
 * Publishes on behalf of signed-in users. So pages need only the right to read, and no user can write in another's
 * name.
 */
export class Broker {
  #client

  constructor(urls, tokens) {
    const claims = {sub: 'chat', repl: {publish: ['**'], manage: ['**']}}
    this.#client = createClient({url: urls, token: () => tokens.sign(claims, 3600)})
  }

  /** Creates a room, and its topic for typing notices, which retains no messages. */
  async createRoom(room, retry = RETRY) {
    await createTopic(this.#client, `room:${room}`, {maxMessages: 10_000}, {...retry, presence: true})
    await createTopic(this.#client, `typing:${room}`, {maxMessages: 0}, retry)
  }

  /** @param {string} key Idempotency key, chosen by the page: a message sent twice is stored once. */
  sendToRoom(room, from, text, key) {
    return this.#client.publish(`room:${room}`, {from, text}, {key: `${from} ${key}`, ...RETRY})
  }

  /** Publishes to both inboxes, so that both users have the message after a reload. */
  async sendToUser(to, from, text, key) {
    for (const user of new Set([to, from])) {
      await this.#client.publish(`inbox:${user}`, {from, to, text}, {key: `${from} ${key}`, ...RETRY})
    }
  }

  sendTyping(room, from) {
    return this.#client.publish(`typing:${room}`, {from}, RETRY)
  }

  close() {
    this.#client.close()
  }
}
