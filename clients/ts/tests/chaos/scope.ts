import {once} from 'node:events'
import type {AddressInfo, Server, Socket} from 'node:net'

/** What the parts of one run share: its timeline, and what has to be closed after it. */
export class Scope {
  readonly timeline: string[] = []
  readonly #startedAt = performance.now()
  readonly #closers: (() => unknown)[] = []

  note(text: string): void {
    this.timeline.push(`${((performance.now() - this.#startedAt) / 1_000).toFixed(2).padStart(7)} ${text}`)
  }

  defer(close: () => unknown): void {
    this.#closers.unshift(close)
  }

  /** Serves until the end of the run, and returns the URL. */
  async serve(server: Server): Promise<string> {
    const sockets = new Set<Socket>()
    server.on('connection', (socket) => sockets.add(socket.once('close', () => sockets.delete(socket))))
    this.defer(() => {
      server.close()
      for (const socket of sockets) socket.destroy()
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  }

  async close(): Promise<void> {
    for (const close of this.#closers) await close()
  }
}
