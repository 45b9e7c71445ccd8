import type {HttpRequest, HttpResponse} from '../broker/http.js'
import {BLOCKED} from '../topics.js'
import type {World} from './world.js'

const CORS_HEADERS = {'access-control-allow-origin': '*'}

/** For some time, the proxy answers requests with an error page. */
export interface ProxyFault {
  readonly name: 'rate limit' | 'gateway error'
  /** The prefix of the paths that it affects. */
  readonly path: string
  readonly status: number
  readonly durationMs: number
  /** The share of the requests that still pass. */
  readonly passing?: number
  readonly headers?: Readonly<Record<string, string>>
}

/** A reverse proxy with a firewall. It may also buffer responses. */
export class Proxy {
  readonly #world: World
  readonly #faults = new Set<ProxyFault>()

  constructor(world: World) {
    this.#world = world
  }

  inject(fault: ProxyFault): void {
    this.#faults.add(fault)
    this.#world.clock.after(fault.durationMs, () => this.#faults.delete(fault))
  }

  handle(request: HttpRequest, response: HttpResponse): void {
    const {broker, budget, clock, settings} = this.#world
    for (const {name, path, status, passing = 0, headers} of this.#faults) {
      if (!request.url.pathname.startsWith(path)) continue
      if (clock.random() >= passing) {
        budget.countRejection(request)
        return this.#reject(response, name, status, headers)
      }
      budget.allow('admitted request')
    }
    if ((request.url.href + request.body).includes(BLOCKED)) return this.#reject(response, 'firewall', 403)

    broker.handle(request, withCors(settings.transport === 'buffered' ? buffered(response) : response))
  }

  #reject(response: HttpResponse, cause: string, status: number, headers = {}): void {
    const {journal, settings} = this.#world
    journal.record(`rejected by ${cause}`)
    response.writeHead(status, {...headers, ...(settings.hasCorsOnErrors && CORS_HEADERS)})
    response.write('<html>Error</html>')
    response.end()
  }
}

function withCors(response: HttpResponse): HttpResponse {
  return {
    writeHead: (status, headers) => response.writeHead(status, {...headers, ...CORS_HEADERS}),
    write: (text) => response.write(text),
    end: () => response.end(),
    on: (event, listener) => response.on(event, listener),
  }
}

/** Passes a response on only when it is complete. */
function buffered(response: HttpResponse): HttpResponse {
  const held: (() => void)[] = []
  return {
    writeHead: (status, headers) => held.push(() => response.writeHead(status, headers)),
    write: (text) => held.push(() => response.write(text)),
    end() {
      for (const send of held) send()
      response.end()
    },
    on: (event, listener) => response.on(event, listener),
  }
}
