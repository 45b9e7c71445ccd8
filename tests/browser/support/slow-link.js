import {once} from 'node:events'
import {connect, createServer} from 'node:net'

/** The link's queue is the kernel's receive buffer, which holds about this much, and which Node.js can't shrink. */
export const QUEUE_BYTES = 110_000

/** The most that the link reads at once, like a packet. */
const READ_BYTES = 1_500

/**
 * Starts a relay to a port, whose way back carries only the bytes that the test allows. The test thus sets its pace, and a busy
 * machine slows the link and the publisher alike.
 *
 * @returns {Promise<{port: number, allow(bytes: number): void}>} `allow` replaces what is left of the last allowance.
 */
export async function startSlowLink(t, port) {
  const sockets = new Set()
  let allowed = Infinity

  const server = createServer({noDelay: true}, (near) => {
    const callback = (length, buffer) => {
      near.write(Buffer.copyBytesFrom(buffer, 0, length))
      allowed -= length
      return allowed > 0
    }
    const far = connect({host: '127.0.0.1', port, noDelay: true, onread: {buffer: Buffer.alloc(READ_BYTES), callback}})
    sockets.add(far)
    near.on('error', () => {}).on('close', () => far.destroy()).pipe(far)
    far.on('error', () => {}).on('close', () => {
      sockets.delete(far)
      near.end()
    })
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })

  return {
    port: server.address().port,
    allow(bytes) {
      allowed = Math.min(allowed, 0) + bytes
      if (allowed > 0) for (const socket of sockets) socket.resume()
    },
  }
}
