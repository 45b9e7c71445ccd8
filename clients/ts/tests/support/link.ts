import {once} from 'node:events'
import {connect, createServer, type AddressInfo, type Socket} from 'node:net'

import {onTestFinished} from 'vitest'

/** Starts a network link to a node that delays each direction, and returns its URL. */
export async function startLink(nodeUrl: string, delayMs = 80): Promise<string> {
  const sockets = new Set<Socket>()
  const forward = (from: Socket, to: Socket): void => {
    sockets.add(from)
    from.on('data', (data) => setTimeout(() => to.write(data), delayMs))
    from.on('close', () => setTimeout(() => to.end(), delayMs))
    from.on('error', () => {})
  }

  const server = createServer({noDelay: true}, (near) => {
    const far = connect({host: '127.0.0.1', port: Number(new URL(nodeUrl).port), noDelay: true})
    forward(near, far)
    forward(far, near)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}
