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

/**
 * Starts a link that can lose its state, as a NAT gateway or a load balancer does. `forget` silently drops everything on
 * the connections that are open, while new ones work. After `freeze`, new ones carry nothing either.
 */
export async function startForgetfulLink(nodeUrl: string): Promise<{url: string; forget(): void; freeze(): void}> {
  const {protocol, port} = new URL(nodeUrl)
  const sockets: Socket[] = []
  let isFrozen = false

  const server = createServer({noDelay: true}, (near) => {
    const far = connect({host: '127.0.0.1', port: Number(port), noDelay: true})
    sockets.push(near, far)
    near.on('error', () => {}).pipe(far)
    far.on('error', () => {}).pipe(near)
    if (isFrozen) near.unpipe()
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })

  const forget = (): void => sockets.forEach((socket) => socket.unpipe())
  return {
    url: `${protocol}//127.0.0.1:${(server.address() as AddressInfo).port}`,
    forget,
    freeze() {
      isFrozen = true
      forget()
    },
  }
}
