import {Agent, createServer, request, type IncomingMessage, type ServerResponse} from 'node:http'
import {buffer} from 'node:stream/consumers'

import {relay} from '../support/scanner.js'
import {send, SIGN_IN_PATH, type Answer} from './answer.js'
import {BLOCKED_WORD, type Faults} from './faults.js'
import type {Scope} from './scope.js'

/** An HTTP proxy in front of the nodes, which may answer by itself, hold responses, or reject some requests. */
export class Gateway {
  url = ''
  /** The statuses with which nodes have answered. */
  readonly nodeStatuses = new Set<number | undefined>()
  /** The requests that have no complete response, and the node's response to each. */
  readonly open = new Map<ServerResponse, IncomingMessage | undefined>()
  readonly #agent = new Agent({keepAlive: true})
  readonly #scope: Scope
  readonly #faults: Faults
  readonly #nodes: readonly string[]
  readonly #held = new Set<ServerResponse>()
  readonly #buffered = new WeakSet<ServerResponse>()
  #requests = 0

  private constructor(scope: Scope, faults: Faults, nodes: readonly string[]) {
    this.#scope = scope
    this.#faults = faults
    this.#nodes = nodes
  }

  static async start(scope: Scope, faults: Faults, nodes: readonly string[]): Promise<Gateway> {
    const gateway = new Gateway(scope, faults, nodes)
    const server = createServer({keepAliveTimeout: 0}, (asked, response) => gateway.#handle(asked, response))
    gateway.url = await scope.serve(server)
    scope.defer(() => gateway.#agent.destroy())
    faults.listen((fault, hasBegun) => {
      const isCut = (fault.kind === 'buffers' || (fault.kind === 'answers' && fault.cutsRequests)) && hasBegun
      const isLost = fault.kind === 'holds responses' && fault.losesThem && !hasBegun
      for (const response of [...gateway.open.keys()]) {
        if (isCut || (isLost && gateway.#held.has(response))) response.destroy()
        else gateway.#regulate(response)
      }
    })
    return gateway
  }

  #handle(asked: IncomingMessage, response: ServerResponse): void {
    const {method, url = '', headers} = asked
    const name = `#${++this.#requests}`
    this.#scope.note(`${name} ${method} ${url} ${headers['content-length'] ?? ''}`)
    this.open.set(response, undefined)
    response.on('close', () => {
      this.open.delete(response)
      this.#held.delete(response)
      this.#scope.note(
        `${name} ${response.headersSent ? response.statusCode : ''} ${response.writableEnded ? '' : 'closed'}`,
      )
    })
    const node = this.#nodes[this.#requests % this.#nodes.length]
    const respond = (body?: Buffer): void => {
      const answer = this.#ownAnswer(asked, body)
      // A page can read a status only if its preflight request succeeds.
      if (!answer || (method === 'OPTIONS' && !answer.lacksCors)) this.#forward(node + url, response, body)
      else if (body) send(response, answer)
      else asked.resume().on('end', () => send(response, answer))
    }
    // Only a firewall waits for the whole body. Otherwise, the nodes see how slowly it arrives.
    if (this.#faults.find('firewall')) buffer(asked).then(respond, () => response.destroy())
    else respond()
  }

  #forward(url: string, response: ServerResponse, body: Buffer | undefined): void {
    const {method, headers} = response.req
    const onward = request(url, {method, headers, agent: this.#agent}, (answer) => {
      this.nodeStatuses.add(answer.statusCode)
      if (!this.open.has(response)) return
      this.open.set(response, answer)
      this.#held.add(response)
      this.#regulate(response)
      answer.on('error', () => response.destroy())
    })
    // A node may answer before it has read the body, and close.
    onward.on('error', () => this.open.get(response) ?? response.destroy())
    response.on('close', () => onward.destroy())
    if (body) onward.end(body)
    else response.req.pipe(onward)
  }

  #ownAnswer({url, headers}: IncomingMessage, body: Buffer | undefined): Answer | undefined {
    if (url === SIGN_IN_PATH) return {status: 200, form: 'html'}
    const outage = this.#faults.find('answers')
    if (outage) return outage.answer
    const limit = this.#faults.find('limits bodies')
    if (limit && Number(headers['content-length']) > limit.bytes) {
      return {status: 413, form: 'html', lacksCors: limit.lacksCors}
    }
    const isBlocked = url?.includes(BLOCKED_WORD) || body?.includes(BLOCKED_WORD)
    return isBlocked ? this.#faults.find('firewall')?.answer : undefined
  }

  /** Holds the node's response back, or lets it flow. */
  #regulate(response: ServerResponse): void {
    const answer = this.open.get(response)
    if (!answer || this.#buffered.has(response)) return
    const hold = this.#faults.find('holds responses')
    if (hold && (!hold.onlyStreams || answer.headers['content-type']?.startsWith('text/event-stream'))) {
      this.#held.add(response)
      answer.unpipe(response)
    } else if (this.#held.delete(response)) {
      const buffering = this.#faults.find('buffers')
      if (buffering && !response.headersSent) {
        this.#buffered.add(response)
        return relay(answer, response, buffering.held)
      }
      if (!response.headersSent) response.writeHead(answer.statusCode ?? 0, answer.headers).flushHeaders()
      answer.pipe(response)
    }
  }
}
