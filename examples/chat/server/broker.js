import {createClient, createTopic} from '../../../clients/ts/dist/index.js'

/** How long to retry while a page waits for the response. */
const RETRY = {patienceMs: 10_000}

/** Manages the chat's topics, which pages have no right to do. */
export class Broker {
  #client

  constructor(urls, tokens) {
    const token = () => tokens.forBroker({subject: 'chat', manage: ['room:*', 'typing:*']})
    this.#client = createClient({url: urls, token})
  }

  /** Creates a room, and its topic for typing notices, which keeps them long enough for a page that polls. */
  async createRoom(room, retry = RETRY) {
    await createTopic(this.#client, `room:${room}`, {maxMessages: 10_000}, {...retry, presence: true})
    await createTopic(this.#client, `typing:${room}`, {maxAgeSeconds: 5}, retry)
  }

  close() {
    this.#client.close()
  }
}
