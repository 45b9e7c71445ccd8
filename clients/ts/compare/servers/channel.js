import {createServer} from 'node:http'

import {WebSocketServer} from 'ws'

/** Maximum number of values in a message, and unsent bytes at which a connection is paused until it drains. */
const BATCH_MAX = 100
const WAITING_BYTES_MAX = 1024 * 1024

/**
 * A channel over WebSocket, the base for mocks of servers that can't be installed. It stores the posted lines
 * in memory, and sends each subscriber those from its position on.
 *
 * `onMessage(text, subscriber)` handles a client's message. `subscriber.start(offset)` sends the values from that
 * offset, as `encode(values, offset)` formats them, and `subscriber.send` sends anything else.
 */
export function serveChannel(port, {onConnect = () => {}, onMessage, encode}) {
  const log = []
  const subscribers = new Set()

  const http = createServer(async (request, response) => {
    let body = ''
    for await (const chunk of request) body += chunk
    if (request.method === 'POST') {
      log.push(...body.split('\n'))
      for (const subscriber of subscribers) subscriber.flush()
    }
    response.writeHead(200, {'Access-Control-Allow-Origin': '*', 'Content-Type': 'text/plain'}).end('yes')
  })

  new WebSocketServer({server: http}).on('connection', (socket, request) => {
    const subscriber = {
      offset: undefined,
      end: () => log.length,
      send: (text) => socket.send(text),
      start(offset) {
        subscriber.offset = offset
        subscriber.flush()
      },
      flush() {
        while (subscriber.offset < log.length && socket.bufferedAmount < WAITING_BYTES_MAX) {
          const values = log.slice(subscriber.offset, subscriber.offset + BATCH_MAX)
          socket.send(encode(values, subscriber.offset), subscriber.flush)
          subscriber.offset += values.length
        }
      },
    }
    subscribers.add(subscriber)
    socket.on('error', () => {})
    socket.on('close', () => subscribers.delete(subscriber))
    socket.on('message', (text) => onMessage(String(text), subscriber))
    onConnect(subscriber, new URL(request.url, 'http://localhost'))
  })
  http.listen(port, '127.0.0.1')
}
