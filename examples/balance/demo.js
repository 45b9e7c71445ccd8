import {Agent, get} from 'node:http'

import {createClient, getCluster} from '../../clients/ts/dist/index.js'

/** The topic that clients subscribe to, and whose history is read to create load. */
const TOPIC = 'balance'

/** Messages per page of history, and concurrent requests for it: enough to use up a core. */
const PAGE_SIZE = 1_000
const CONCURRENCY = 4

/** Puts nodes under load, and connects clients that choose a node. */
export class Demo {
  #brokers
  #client
  #loads = new Map()
  #clients = []

  constructor(brokers) {
    this.#brokers = brokers
    this.#client = createClient({url: brokers})
  }

  /** Creates the topic, with a page of history. Idempotency keys make it safe to retry. */
  async prepare(options) {
    const path = `/topics/${TOPIC}`
    const lines = Array.from({length: PAGE_SIZE}, (_, n) => JSON.stringify({value: n, key: `${n}`}))
    const headers = {'Content-Type': 'application/json'}
    const topic = {method: 'POST', path: '/topics', headers, body: JSON.stringify({name: TOPIC})}
    await this.#client.request({...topic, ...options})
    const batch = {method: 'POST', path, headers: {'Content-Type': 'application/x-ndjson'}, body: lines.join('\n')}
    await this.#client.request({...batch, ...options})
  }

  /** The cluster, with the load and clients of this demo on each node. */
  async state(options) {
    const {nodes, leader} = await getCluster(this.#client, options)
    return {leader, nodes: nodes.map((node) => ({...node, ...this.#usageOf(node)}))}
  }

  #usageOf({clientUrl}) {
    const here = this.#clients.filter(({state}) => state.url === clientUrl)
    return {isLoaded: this.#loads.has(clientUrl), clients: here.length}
  }

  /** Starts or stops the load on a node: reading its history over and over. */
  load(url, isLoaded) {
    this.#loads.get(url)?.abort()
    this.#loads.delete(url)
    if (!isLoaded) return
    const stop = new AbortController()
    this.#loads.set(url, stop)
    for (let n = 0; n < CONCURRENCY; n++) this.#read(url, stop.signal)
  }

  /** Avoids `fetch`, which would use more CPU than the node. */
  #read(url, signal) {
    const agent = new Agent({keepAlive: true, maxSockets: 1})
    signal.addEventListener('abort', () => agent.destroy())
    const readPage = () => {
      if (signal.aborted) return
      const request = get(`${url}/topics/${TOPIC}/messages?limit=${PAGE_SIZE}`, {agent}, (response) => {
        response.resume().on('end', readPage)
      })
      // A dead node has no load.
      request.on('error', () => this.load(url, false))
    }
    readPage()
  }

  /** Connects clients, one after another. Each asks any node where to connect. */
  async connect(count) {
    for (let n = 0; n < count; n++) {
      const client = createClient({url: () => this.#bestNode()})
      const {ready} = client.subscribe(TOPIC, () => {})
      this.#clients.push(client)
      await ready
    }
  }

  async #bestNode() {
    const {body} = await this.#client.request({path: '/cluster/nodes?for=stream'})
    return body.nodes[0].clientUrl
  }

  disconnect() {
    for (const client of this.#clients.splice(0)) client.close()
  }

  close() {
    this.disconnect()
    for (const url of [...this.#loads.keys()]) this.load(url, false)
    this.#client.close()
  }
}
