import {once} from 'node:events'
import {createServer, type IncomingMessage, type ServerResponse} from 'node:http'
import type {AddressInfo} from 'node:net'

import {onTestFinished} from 'vitest'

/** Earlier than the `createdAt` of {@link message}, so that no message is older than a subscription. */
const CLUSTER_TIME = '2025-01-01T00:00:00.000Z'

/** A request and its response. */
export interface Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  readonly url: URL
  readonly body: string
}

/** A server that a test scripts, for bytes and statuses that a broker doesn't send, or not on demand. */
export class MockServer {
  url = ''
  /** Requests for streams. */
  readonly streams: Exchange[] = []
  /** Number of requests for `/cluster`. */
  clusterRequests = 0
  /** All other requests. */
  readonly requests: Exchange[] = []
  onStream: (exchange: Exchange, count: number) => void = ({response}) => open(response)
  onRequest: (exchange: Exchange, count: number) => void = ({response}) => respond(response, 200, {})

  static async start(): Promise<MockServer> {
    const mock = new MockServer()
    const server = createServer(async (request, response) => {
      let body = ''
      for await (const chunk of request) body += chunk
      const exchange = {request, response, body, url: new URL(request.url ?? '', 'http://mock')}
      // A check for buffering is not one of the streams that tests count.
      if (exchange.url.searchParams.has('check')) response.end()
      else if (exchange.url.pathname === '/sse') mock.onStream(exchange, mock.streams.push(exchange))
      else if (exchange.url.pathname === '/cluster') {
        mock.clusterRequests++
        respond(response, 200, {nodes: mock.members})
      } else mock.onRequest(exchange, mock.requests.push(exchange))
    })
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    mock.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
    onTestFinished(() => {
      server.closeAllConnections()
      server.close()
    })
    return mock
  }

  /** The nodes that `/cluster` lists. */
  members: object[] = []
}

/** Starts a stream as the broker does. */
export function open(response: ServerResponse, text = ':\nretry: 20\n'): void {
  response.writeHead(200, {'Content-Type': 'text/event-stream; charset=utf-8', 'Repl-Time': CLUSTER_TIME})
  response.write(text)
}

export function respond(
  response: ServerResponse,
  status: number,
  body: unknown,
  headers: Record<string, string> = {},
): void {
  response.writeHead(status, {'Content-Type': 'application/json', ...headers})
  response.end(status === 204 ? undefined : JSON.stringify(status < 400 ? body : problem(body as {code?: string})))
}

/** With a `code`, the broker's problem document. */
export function problem(members: {code?: string; reason?: string; detail?: string}): object {
  return members.code ? {type: `urn:repl:problem:${members.code}`, ...members} : members
}

/** Formats an SSE event as the broker does. `position` is its global offset; `epoch` changes on a cluster restore. */
export function frame(position: number, data: object, type?: string, epoch = 'aaaaaaaa'): string {
  return `${type ? `event: ${type}\n` : ''}id: ${epoch}-${position}\ndata: ${JSON.stringify(data)}\n\n`
}

export function message(position: number, topic = 'news', value: unknown = position): string {
  const id = `aaaaaaaa-${position}`
  return frame(position, {id, topic, seq: position, value, headers: {}, createdAt: '2026-01-01T00:00:00.000Z'})
}

/** The event that says a stream is up to date. */
export function ready(position: number): string {
  return frame(position, {cursor: `aaaaaaaa-${position}`}, 'repl.ready')
}
