import {spawn} from 'node:child_process'
import {once} from 'node:events'
import {join} from 'node:path'

import {Operator} from './operator.js'
import {MultiClusterClient} from './sharding.js'

/** Local clusters as shards, which can be added, removed, killed and restarted. Each has one node instead of three. */
export class Demo {
  client = new MultiClusterClient({version: 0, clusters: []})
  #program
  #port
  #dir
  /** Changes the list of clusters. */
  #operator
  #processes = new Map()
  #count = 0

  /**
   * @param port The first cluster's port. Each further cluster's ports are ten higher.
   * @param dir Where the clusters have their data.
   * @param retention Retention limits of each chat channel (a topic).
   */
  constructor({program, port, dir, retention}) {
    this.#program = program
    this.#port = port
    this.#dir = dir
    this.#operator = new Operator(this.client, 'room:*', retention)
  }

  /** Starts a new cluster, and adds it. */
  async add() {
    const name = `${++this.#count}`
    this.start(name)
    await this.#operator.add(name, `http://${this.#address(name)}`)
  }

  /** Removes a cluster when its messages have expired. */
  async leave(name) {
    await this.#operator.drain(name)
    await this.kill(name)
    await this.#operator.remove(name)
  }

  async kill(name) {
    const process = this.#processes.get(name)
    if (process?.kill('SIGKILL')) await once(process, 'exit')
  }

  /** Starts the process of a cluster, also after it was killed. */
  start(name) {
    if (this.#processes.has(name)) return
    const args = ['--listen', this.#address(name), '--data-dir', join(this.#dir, name), '--log-level', 'error']
    const process = spawn(this.#program, args, {stdio: ['ignore', 'ignore', 'inherit']})
    this.#processes.set(name, process)
    process.once('exit', () => this.#processes.delete(name))
  }

  async close() {
    await Promise.all([...this.#processes.keys()].map((name) => this.kill(name)))
    this.client.close()
  }

  #address(name) {
    return `127.0.0.1:${this.#port + 10 * (name - 1)}`
  }
}
