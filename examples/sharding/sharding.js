import {createClient} from '../../clients/ts/dist/index.js'

/** The topic whose last message is the list of clusters. Each cluster has it, so the list survives the loss of any. */
export const LIST_TOPIC = 'clusters'

/** How long a cluster may take to store a message. Then another one gets it. */
const TIMEOUT_MS = 3_000

/** How many ids a subscription remembers, to detect duplicates. */
const SEEN_MAX = 100_000

/** Shards topics over several clusters. Publishers choose one by hashing the topic; subscribers read them all. */
export class MultiClusterClient {
  /** The newest known list of clusters. Publishers use only the clusters that are `writable`. */
  clusterList = {version: -1, clusters: []}
  /** A client for each cluster, by the cluster's name. */
  clients = new Map()
  #options
  #subscriptions = new Set()

  /**
   * @param list `{version, clusters: [{name, url, writable}]}`. It may be stale, as long as one of its clusters is up.
   * @param options Options for the client of each cluster, such as `token`.
   */
  constructor(list, options) {
    this.#options = options
    this.updateList(list)
  }

  /** Creates a client for a cluster, whether it is in the list or not. */
  connect(url) {
    return createClient({...this.#options, url})
  }

  /** Adopts a list of clusters if it is newer than the current one. */
  updateList(list) {
    if (list.version <= this.clusterList.version) return
    this.clusterList = list
    for (const [name, client] of this.clients) {
      if (list.clusters.some((cluster) => cluster.name === name)) continue
      client.close()
      this.clients.delete(name)
    }
    for (const {name, url} of list.clusters) {
      if (this.clients.has(name)) continue
      const client = this.connect(url)
      this.clients.set(name, client)
      client.subscribe(LIST_TOPIC, ({value}) => this.updateList(value), {from: {last: 1}})
      for (const read of this.#subscriptions) read(client, name)
    }
  }

  /**
   * Calls `handler` with each message, and the name of its cluster. Returns a function that unsubscribes. By default,
   * all history is read, so nothing is missed from a cluster that joined while this program was offline.
   */
  subscribe(topics, handler, options) {
    const seen = new Set()
    const stop = new AbortController()
    const read = (client, name) => {
      const deliver = (message) => {
        // Programs that don't use this class set no id.
        const {id = message.id} = message.headers
        if (seen.has(id)) return
        seen.add(id)
        if (seen.size > SEEN_MAX) seen.delete(seen.values().next().value)
        handler(message, name)
      }
      client.subscribe(topics, deliver, {from: 'earliest', ...options, signal: stop.signal})
    }
    this.#subscriptions.add(read)
    for (const [name, client] of this.clients) read(client, name)
    return () => {
      this.#subscriptions.delete(read)
      stop.abort()
    }
  }

  /**
   * Resolves when a cluster has stored the message. If one dies before it responds, another one gets the message too.
   * Subscribers recognise the duplicate by its id, which is also the idempotency key.
   */
  async publish(topic, value, id = newId()) {
    const failed = new Set()
    for (;;) {
      const names = this.clustersFor(topic)
      if (names.every((name) => failed.has(name))) failed.clear()
      const name = names.find((name) => !failed.has(name))
      if (!name) throw new Error('there is no cluster to publish to')
      const signal = AbortSignal.timeout(TIMEOUT_MS)
      try {
        return await this.clients.get(name).publish(topic, value, {key: id, headers: {id}, signal})
      } catch (error) {
        if (!signal.aborted) throw error
        failed.add(name)
      }
    }
  }

  /** The names of the clusters that a topic's messages may go to, best first. Those that are down come last. */
  clustersFor(topic) {
    const writable = this.clusterList.clusters.filter((cluster) => cluster.writable)
    const ranked = writable.map(({name}) => ({name, isUp: this.isUp(name), rank: hash(`${name} ${topic}`)}))
    return ranked.sort((one, other) => other.isUp - one.isUp || other.rank - one.rank).map(({name}) => name)
  }

  isUp(name) {
    return ['live', 'catching-up'].includes(this.clients.get(name).state.kind)
  }

  close() {
    this.updateList({version: Infinity, clusters: []})
  }
}

/** An id for a message. Ids sort by time, so they also order the messages of several clusters. */
export function newId() {
  return `${new Date().toISOString()} ${crypto.getRandomValues(new Uint32Array(3)).join('-')}`
}

/** A stable 32-bit hash: FNV-1a, then MurmurHash3's finalizer, without which similar names get similar hashes. */
function hash(text) {
  let bits = 0x811c9dc5
  for (const byte of new TextEncoder().encode(text)) bits = Math.imul(bits ^ byte, 0x01000193)
  bits = Math.imul(bits ^ (bits >>> 16), 0x85ebca6b)
  bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35)
  return (bits ^ (bits >>> 16)) >>> 0
}
