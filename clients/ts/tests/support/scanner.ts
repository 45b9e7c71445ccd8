// A proxy that holds back parts of a response, as virus scanners do.
import {once} from 'node:events'
import {Agent, createServer, request, type IncomingMessage, type ServerResponse} from 'node:http'
import type {AddressInfo} from 'node:net'
import {setTimeout as sleep} from 'node:timers/promises'

/** For each kind of proxy, how many of a response's chunks it has passed on before the response ends. */
const PASSED = {
  everything: () => 0,
  'the first 8 KiB': (chunks, bytes) => (bytes < 8_192 ? 0 : chunks),
  'all but the first chunk': () => 1,
  'the newest chunk': (chunks) => chunks - 1,
} satisfies Record<string, (chunks: number, bytes: number) => number>

/** What a proxy holds back. */
export type Held = keyof typeof PASSED

export const ALL_HELD = Object.keys(PASSED) as Held[]

/** Passes a response on as a proxy does that buffers. */
export function relay(answer: IncomingMessage, response: ServerResponse, held: Held): void {
  const chunks: Buffer[] = []
  let bytes = 0
  let passed = 0
  response.writeHead(answer.statusCode ?? 0, answer.headers)
  if (held !== 'everything') response.flushHeaders()
  answer.on('data', (chunk: Buffer) => {
    chunks.push(chunk)
    bytes += chunk.length
    while (passed < PASSED[held](chunks.length, bytes)) response.write(chunks[passed++])
  })
  answer.on('end', () => response.end(Buffer.concat(chunks.slice(passed))))
}

/** A proxy in the user's network. Changes apply to the next responses. */
export interface Scanner {
  url: string
  held: Held | undefined
  /** How long the start of a response takes, if nothing is held. */
  delayMs?: number
}

/** Serves a scanner, and sets its URL. Returns a function that stops it. */
export async function listen(scanner: Scanner, upstream: string): Promise<() => void> {
  const agent = new Agent({keepAlive: true})
  const server = createServer({keepAliveTimeout: 0}, (asked, response) => {
    const {method, url = '', headers} = asked
    const onward = request(upstream + url, {method, headers, agent}, async (answer) => {
      answer.on('error', () => response.destroy())
      if (scanner.held) return relay(answer, response, scanner.held)
      await sleep(scanner.delayMs)
      answer.pipe(response.writeHead(answer.statusCode ?? 0, answer.headers))
    })
    response.on('close', () => response.writableEnded || onward.destroy())
    asked.pipe(onward.on('error', () => response.destroy()))
  })
  await once(server.listen(0, '127.0.0.1', 4_096), 'listening')
  scanner.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  return () => {
    server.close().closeAllConnections()
    agent.destroy()
  }
}
