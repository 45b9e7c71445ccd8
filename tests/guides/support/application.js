import {once} from 'node:events'
import {createReadStream} from 'node:fs'
import {createServer} from 'node:https'
import {buffer} from 'node:stream/consumers'

const CLIENT = new URL('../../../clients/ts/', import.meta.url)
const IMPORTS = '<script type="importmap">{"imports": {"@repl-broker/client": "/dist/index.js"}}</script>'

/** A web application at https://app.example: an empty page that can import the client, /token, /auth, and /webhook. */
export class Application {
  static URL = 'https://app.example'
  /** What /token returns. */
  token = ''
  /** The site that the last request to /auth has named. */
  site = ''
  /** By their ids, since the webhook may repeat messages. */
  #posted = new Map()
  /** @type {import('standardwebhooks').Webhook} */
  #webhook

  /**
   * @param {import('node:test').TestContext} t
   * @param {string} pem Its certificate and key.
   */
  static async start(t, pem) {
    const application = new Application()
    const server = createServer({key: pem, cert: pem}, (request, response) => {
      application.#respond(request, response).catch(() => response.writeHead(400).end())
    })
    await once(server.listen(443, 'app.example'), 'listening')
    t.after(() => server.close().closeAllConnections())
    return application
  }

  /** @param {string} secret */
  async acceptWebhook(secret) {
    // Imported here, so that tests can be skipped if it is not installed.
    const {Webhook} = await import('standardwebhooks')
    this.#webhook = new Webhook(secret)
  }

  /** The values that the webhook has posted with a valid signature. */
  get posted() {
    return [...this.#posted.values()]
  }

  async #respond(request, response) {
    if (request.url === '/webhook') {
      const {messages} = this.#webhook.verify(await buffer(request), request.headers)
      for (const {id, value} of messages) this.#posted.set(id, value)
      response.end()
    } else if (request.url === '/token') {
      response.end(this.token)
    } else if (request.url === '/auth') {
      this.site = `${request.headers['x-forwarded-proto']}://${request.headers['x-forwarded-host']}`
      const sub = request.headers.cookie.replace('session=', '')
      response.end(JSON.stringify({sub, exp: Date.now() / 1000 + 300, repl: {publish: ['hello'], subscribe: ['hello']}}))
    } else if (request.url.startsWith('/dist/')) {
      createReadStream(new URL(`.${request.url}`, CLIENT)).pipe(response.writeHead(200, {'Content-Type': 'text/javascript'}))
    } else {
      response.writeHead(200, {'Content-Type': 'text/html'}).end(`<!doctype html>${IMPORTS}`)
    }
  }
}
