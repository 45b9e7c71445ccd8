import type {Hub} from '../../../src/shared/hub.js'
import type {ToHub} from '../../../src/shared/protocol.js'
import type {Library} from '../library.js'
import {Locks} from './locks.js'
import type {World} from './world.js'

/** The longest time that a message between two tabs takes. */
export const MESSAGE_MS_MAX = 4

/** A `BroadcastChannel`, or the port of a shared worker. */
interface Port {
  onmessage?: ((event: {data: unknown}) => void) | undefined
  postMessage(data: never): void
  close(): void
}

/** A shared worker. It runs until the scenario ends. */
interface Worker {
  readonly hub: Hub
  readonly portsByTab: Map<string, Port>
}

/** What tabs need to share a stream: locks, broadcast channels and shared workers. */
export class Browser {
  readonly locks = new Locks((task) => this.#post(task))
  readonly #world: World
  /** The open channels, with their names. */
  readonly #channels = new Map<Port, string>()
  readonly #workers = new Map<string, Worker>()
  #lastArrivalAt = 0

  constructor(world: World) {
    this.#world = world
  }

  openChannel(name: string): Port {
    const channel: Port = {
      postMessage: (data) => {
        for (const [other, otherName] of this.#channels) {
          if (other !== channel && otherName === name) this.#deliver(other, data)
        }
      },
      close: () => {
        this.#channels.delete(channel)
        channel.onmessage = undefined
      },
    }
    this.#channels.set(channel, name)
    return channel
  }

  connectToWorker(library: Library, name: string): SharedWorker {
    const {hub, portsByTab} = this.#workers.get(name) ?? this.#startWorker(library, name)
    const port: Port = {
      postMessage: ({from, message}: {from: string; message: ToHub}) => {
        portsByTab.set(from, port)
        this.#post(() => hub.receive(from, message))
      },
      close: () => (port.onmessage = undefined),
    }
    return {port} as unknown as SharedWorker
  }

  #startWorker(library: Library, name: string): Worker {
    const portsByTab = new Map<string, Port>()
    const hub = library.createHub((tab, message) => this.#deliver(portsByTab.get(tab) as Port, message))
    const worker = {hub, portsByTab}
    this.#workers.set(name, worker)
    return worker
  }

  #deliver(port: Port, data: unknown): void {
    this.#post(() => port.onmessage?.({data}))
  }

  /** Runs a task in another process: a little later, and in order. */
  #post(task: () => void): void {
    const {clock} = this.#world
    this.#lastArrivalAt = Math.max(this.#lastArrivalAt, clock.now() + Math.round(MESSAGE_MS_MAX * clock.random()))
    clock.after(this.#lastArrivalAt - clock.now(), task)
  }
}
