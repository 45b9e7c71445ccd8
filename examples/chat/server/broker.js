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

  /** Creates a room, and its topic for typing notices, which keeps them long enough for a page that polls. No user can end either. */
  async createRoom(room, retry = RETRY) {
    const options = {...retry, endPermission: 'manage'}
    await createTopic(this.#client, `room:${room}`, {maxMessages: 10_000}, {...options, presence: true})
    await createTopic(this.#client, `typing:${room}`, {maxAgeSeconds: 5}, options)
  }

  close() {
    this.#client.close()
  }
}
