import type {HttpRequest} from '../broker/http.js'
import {Connection} from './connection.js'
import type {World} from './world.js'

export const BROKER_URL = 'https://broker.invalid'

/** The client's `fetch`, with latency, CORS, and a browser's limit on connections. */
export class Network {
  readonly open = new Set<Connection>()
  /** Whether requests carry the session cookie of the user who is signed in. */
  sendsCookie = false
  #requests = 0
  /** The requests that wait for a free connection. */
  readonly #queued = new Map<Connection, HttpRequest>()
  readonly #world: World
  #silentUntil = 0

  constructor(world: World) {
    this.#world = world
  }

  readonly fetch: typeof fetch = (url, init = {}) => {
    const {clock, journal, budget, settings} = this.#world
    if (init.signal?.aborted) return Promise.reject(init.signal.reason)

    const request = toRequest(`${url}`, init)
    if (this.sendsCookie) this.#addCookie(request)
    const label = `r${++this.#requests}`
    journal.record(
      'request',
      `${label} ${request.method} ${decodeURIComponent(request.url.pathname + request.url.search)}`,
    )
    budget.countRequest(request)

    const connection: Connection = new Connection({
      clock,
      delayMs: () => this.delayMs(),
      onHead(status, headers) {
        const isHidden = settings.runtime === 'cross-origin page' && !headers['access-control-allow-origin']
        journal.record(isHidden ? 'unreadable response' : `response ${status}`, label)
        return !isHidden
      },
      onClose: () => {
        journal.record('closed', label)
        this.open.delete(connection)
        this.#queued.delete(connection)
        this.#sendQueued()
      },
    })
    init.signal?.addEventListener('abort', () => connection.break())

    this.#queued.set(connection, request)
    this.#sendQueued()
    if (this.#queued.has(connection)) journal.record('no free connection', label)
    return connection.response
  }

  /** Draws the time that a packet takes in one direction: up to twice the latency. */
  delayMs(): number {
    const {clock, settings} = this.#world
    return Math.round(settings.latencyMs * (1 + clock.random()))
  }

  cut(): void {
    for (const connection of [...this.open]) connection.break()
  }

  /** Drops all packets of the open connections, and of those that open within this time. */
  silence(ms: number): void {
    this.#silentUntil = this.#world.clock.now() + ms
    for (const connection of this.open) connection.isSilent = true
  }

  /** The broker resolves a cookie to the same claims as a token, so the model sends one. */
  #addCookie({headers, body}: HttpRequest): void {
    const {account, journal, tokenRoute} = this.#world
    Object.assign(headers, {authorization: tokenRoute.sign(account, 0, 3_600)})

    for (const [, author] of body.matchAll(/"author":"(\w*)"/g)) {
      if (author !== account.user)
        journal.violate('10: a publish is sent as another user', `${author} as ${account.user}`)
    }
  }

  #sendQueued(): void {
    const {clock, proxy, settings} = this.#world
    for (const [connection, request] of this.#queued) {
      if (this.open.size >= settings.connections) return
      this.#queued.delete(connection)
      this.open.add(connection)

      // A request that was sent takes effect even if its connection is closed meanwhile.
      if (clock.now() >= this.#silentUntil) clock.after(this.delayMs(), () => proxy.handle(request, connection))
    }
  }
}

function toRequest(url: string, {method = 'GET', headers = {}, body}: RequestInit): HttpRequest {
  const fields = Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value])
  return {method, url: new URL(url), headers: Object.fromEntries(fields), body: `${body ?? ''}`}
}
