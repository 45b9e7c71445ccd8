import {createServer, type ServerResponse} from 'node:http'

import {sign} from '../support/tokens.js'
import {send, SIGN_IN_PATH} from './answer.js'
import type {Backend} from './backend.js'
import type {Faults} from './faults.js'
import type {Scope} from './scope.js'
import type {World} from './world.js'

/** The server of the application: a route for rows, and one for tokens, which may fail. */
export class Application {
  url = ''
  /** All that it has signed. */
  readonly tokens: string[] = []
  /** Whether the client was given what only the broker can judge: an invalid token, or none, as for a guest. */
  hasMisled = false
  readonly #faults: Faults
  readonly #world: World
  readonly #hanging = new Set<ServerResponse>()

  private constructor(faults: Faults, world: World) {
    this.#faults = faults
    this.#world = world
  }

  static async start(scope: Scope, faults: Faults, world: World, backend: Backend): Promise<Application> {
    const application = new Application(faults, world)
    const server = createServer(({url}, response) => {
      // No client keeps a connection that would count as its leftover.
      response.setHeader('Connection', 'close').setHeader('Access-Control-Allow-Origin', '*')
      response.setHeader('Cache-Control', 'no-store')
      response.on('close', () =>
        scope.note(`application ${url} ${response.writableEnded ? response.statusCode : 'closed'}`),
      )
      if (url === '/rows') response.end(JSON.stringify([...backend.rows.values()]))
      else if (url === SIGN_IN_PATH) send(response, {status: 200, form: 'html'})
      else application.#answerToken(response)
    })
    application.url = await scope.serve(server)
    faults.listen(() => {
      if (!faults.find('token route hangs')) for (const response of application.#hanging) response.destroy()
    })
    return application
  }

  sign(options: {seconds?: number; secret?: string} = {}): string {
    const token = sign(
      {publish: ['**'], subscribe: ['**'], manage: ['**']},
      {sub: 'user', seconds: this.#world.tokenSeconds, ...options},
    )
    this.tokens.push(token)
    return token
  }

  #answerToken(response: ServerResponse): void {
    const faults = this.#faults
    const answer = faults.find('token route answers')?.answer
    if (answer) {
      const isEmpty = !send(response, answer)
      this.hasMisled ||= isEmpty && (answer.status < 300 || !this.#world.options.checksStatus)
    } else if (faults.find('token route hangs')) this.#hanging.add(response)
    else if (faults.find('token route throws')) response.destroy()
    else if (faults.find('token is wrapped in JSON')) response.end(JSON.stringify({token: this.sign()}, null, 2))
    else if (faults.find('token is expired')) this.#mislead(response, {seconds: -600})
    else if (faults.find('token is wrongly signed')) this.#mislead(response, {secret: 'that of the staging cluster'})
    else response.end(this.sign())
  }

  #mislead(response: ServerResponse, options: {seconds?: number; secret?: string}): void {
    this.hasMisled = true
    response.end(this.sign(options))
  }
}
