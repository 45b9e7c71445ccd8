import {once} from 'node:events'
import {createReadStream} from 'node:fs'
import {createServer} from 'node:https'
import {buffer} from 'node:stream/consumers'

const CLIENT = new URL('../../../clients/ts/', import.meta.url)
const IMPORTS = '<script type="importmap">{"imports": {"@repl-broker/client": "/dist/index.js"}}</script>'

/** A web application at https://localhost: an empty page that can import the client, /token, and /webhook. */
export class Application {
  static URL = 'https://localhost'
  /** What /token returns. */
  token = ''
  /** By their ids, since the webhook may repeat messages. */
  #posted = new Map()
  /** @type {import('standardwebhooks').Webhook} */
  #webhook

  /**
   * @param {import('node:test').TestContext} t
   * @param {{pem: string, webhookSecret: string}} keys
   */
  static async start(t, {pem, webhookSecret}) {
    // Imported here, so that tests can be skipped if it is not installed.
    const {Webhook} = await import('standardwebhooks')
    const application = new Application()
    application.#webhook = new Webhook(webhookSecret)
    const server = createServer({key: pem, cert: pem}, (request, response) => {
      application.#respond(request, response).catch(() => response.writeHead(400).end())
    })
    await once(server.listen(443, '127.0.0.1'), 'listening')
    t.after(() => server.close().closeAllConnections())
    return application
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
    } else if (request.url.startsWith('/dist/')) {
      createReadStream(new URL(`.${request.url}`, CLIENT)).pipe(response.writeHead(200, {'Content-Type': 'text/javascript'}))
    } else {
      response.writeHead(200, {'Content-Type': 'text/html'}).end(`<!doctype html>${IMPORTS}`)
    }
  }
}
