import {once} from 'node:events'
import {connect, createServer} from 'node:net'

/** A minimal TCP load balancer: one address, whose connections go to the next node that accepts them. */
export class Balancer {
  url = ''
  #ports
  #next = 0
  #server = createServer((client) => this.#forward(client))
  /** The port of the node behind each connection. */
  #connections = new Map()
  #silencers = []
  #isOffline = false

  static async start(t, nodes) {
    const balancer = new Balancer()
    balancer.forwardTo(nodes)
    balancer.#server.listen(0, '127.0.0.1')
    await once(balancer.#server, 'listening')
    balancer.url = `http://127.0.0.1:${balancer.#server.address().port}`
    t.after(() => {
      balancer.goOffline()
      balancer.#server.close()
    })
    return balancer
  }

  /** Closes all connections and refuses new ones, as if the client's network were down. */
  goOffline() {
    this.#isOffline = true
    for (const client of this.#connections.keys()) client.destroy()
  }

  goOnline() {
    this.#isOffline = false
  }

  /** The open connections carry nothing more, and neither end is told. New ones work. */
  fallSilent() {
    for (const silence of this.#silencers.splice(0)) silence()
  }

  /** Sends new connections to these nodes. */
  forwardTo(nodes) {
    this.#ports = nodes.map(({port}) => port)
  }

  /** Whether a client is connected to this node. */
  serves(node) {
    return [...this.#connections.values()].includes(node.port)
  }

  async #forward(client) {
    client.on('error', () => client.destroy())
    if (this.#isOffline) return client.destroy()
    for (let tries = 0; tries < this.#ports.length; tries++) {
      const port = this.#ports[this.#next++ % this.#ports.length]
      const node = await open(port)
      if (!node) continue
      // The client may have left meanwhile, before this end was set up to notice.
      if (this.#isOffline || client.destroyed) {
        client.destroy()
        return node.destroy()
      }
      this.#connections.set(client, port)
      client.once('close', () => {
        this.#connections.delete(client)
        node.destroy()
      })
      const closeClient = () => client.destroy()
      node.once('close', closeClient)
      client.pipe(node).pipe(client)
      this.#silencers.push(() => {
        client.unpipe().resume()
        node.unpipe().resume().off('close', closeClient)
      })
      return
    }
    client.destroy()
  }
}

function open(port) {
  const socket = connect(port, '127.0.0.1').setNoDelay()
  return new Promise((resolve) => {
    socket.once('connect', () => resolve(socket))
    socket.on('error', () => {
      socket.destroy()
      resolve(undefined)
    })
  })
}
