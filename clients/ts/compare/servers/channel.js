import {createServer} from 'node:http'

import {WebSocketServer} from 'ws'

/** Maximum number of values in a message, and unsent bytes at which a connection is paused until it drains. */
const BATCH_MAX = 100
const WAITING_BYTES_MAX = 1024 * 1024

/**
 * A channel over WebSocket, as the base of stand-ins for servers that package registries don't have. It stores the
 * posted lines in memory, and sends each reader those from its position on.
 *
 * `onMessage(text, reader)` handles a client's message. `reader.start(offset)` sends the values from that offset, as
 * `encode(values, offset)` formats them, and `reader.send` sends anything else.
 */
export function serveChannel(port, {onConnect = () => {}, onMessage, encode}) {
  const log = []
  const readers = new Set()

  const http = createServer(async (request, response) => {
    let body = ''
    for await (const chunk of request) body += chunk
    if (request.method === 'POST') {
      log.push(...body.split('\n'))
      for (const reader of readers) reader.flush()
    }
    response.writeHead(200, {'Access-Control-Allow-Origin': '*', 'Content-Type': 'text/plain'}).end('yes')
  })

  new WebSocketServer({server: http}).on('connection', (socket, request) => {
    const reader = {
      offset: undefined,
      end: () => log.length,
      send: (text) => socket.send(text),
      start(offset) {
        reader.offset = offset
        reader.flush()
      },
      flush() {
        while (reader.offset < log.length && socket.bufferedAmount < WAITING_BYTES_MAX) {
          const values = log.slice(reader.offset, reader.offset + BATCH_MAX)
          socket.send(encode(values, reader.offset), reader.flush)
          reader.offset += values.length
        }
      },
    }
    readers.add(reader)
    socket.on('error', () => {})
    socket.on('close', () => readers.delete(reader))
    socket.on('message', (text) => onMessage(String(text), reader))
    onConnect(reader, new URL(request.url, 'http://localhost'))
  })
  http.listen(port, '127.0.0.1')
}
