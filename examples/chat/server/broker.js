import {createClient, createTopic} from '../../../clients/ts/dist/index.js'
import {revoke} from '../../../clients/ts/dist/server/index.js'

/** How long to retry while a page waits for the response. */
const RETRY = {patienceMs: 10_000}

/** Manages the chat's topics and revokes tokens, which pages have no right to do. */
export class Broker {
  #client
  #closed = new AbortController()

  constructor(urls, tokens) {
    const token = () => tokens.forBroker({service: true, admin: true, manage: ['room:*', 'typing:*']})
    this.#client = createClient({url: urls, token})
  }

  /** Creates a room, and its topic for typing notices, which keeps them long enough for a page that polls. */
  async createRoom(room, retry = RETRY) {
    await createTopic(this.#client, `room:${room}`, {maxMessages: 10_000}, {...retry, presence: true})
    await createTopic(this.#client, `typing:${room}`, {maxAgeSeconds: 5}, retry)
  }

  /** Ends a user's streams and tokens. Their other browsers, which are still signed in, fetch new tokens and continue. */
  revokeTokens(user, retry) {
    return revoke(this.#client, {subject: user}, {...retry, signal: this.#closed.signal})
  }

  close() {
    this.#closed.abort()
    this.#client.close()
  }
}
