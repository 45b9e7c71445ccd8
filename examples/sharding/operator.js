import {setTimeout as pause} from 'node:timers/promises'

import {createPublisher, createTopic, getOccupancy, history, listTopics} from '../../clients/ts/dist/index.js'
import {setPolicy} from '../../clients/ts/dist/server/index.js'
import {LIST_TOPIC} from './sharding.js'

/** How often to check whether a cluster may go on to its next step. */
const POLL_INTERVAL_MS = 200

/** How long a cluster may take to store the list. It is sent again when the cluster is back. */
const TIMEOUT_MS = 10_000

/** For requests that may skip a cluster that is down: `patienceMs` is the retry timeout. */
const NO_RETRY = {patienceMs: 0}

/** Keeps the list for ten years, in case nothing changes. */
const LIST_RETENTION = {maxMessages: 1, maxAgeSeconds: 10 * 365 * 86_400}

/** Changes the list of clusters while they are in use. Only one program may do so at a time. */
export class Operator {
  #multiClient
  #channels
  #topicPolicy
  /** One for each client: it sends the versions of the list one after another. */
  #publishers = new WeakMap()

  /**
   * @param channels The pattern of the chat channels' topics.
   * @param retention Retention limits of each channel.
   */
  constructor(multiClient, channels, retention) {
    this.#multiClient = multiClient
    this.#channels = channels
    this.#topicPolicy = {autoCreate: true, retention}
  }

  /** Adds a cluster. Nobody writes to it until everybody reads it. */
  async add(name, url) {
    await this.#prepare(url)
    await this.#change((clusters) => [...without(clusters, name), {name, url, writable: false}])
    await until(() => this.#isReadByAll(name))
    await this.#change((clusters) => replaced(clusters, name, {writable: true}))
  }

  /** Makes a cluster read-only. Resolves when its messages have expired; until then, it is read. */
  async drain(name) {
    await this.#change((clusters) => {
      const isNeeded = !without(clusters, name).some(({writable}) => writable)
      if (isNeeded) throw new Error('No other cluster could take its channels.')
      return replaced(clusters, name, {writable: false})
    })
    await until(() => this.#isEmpty(name))
  }

  /** Removes a cluster from the list, after it was drained and stopped, or if it is lost. */
  async remove(name) {
    await this.#change((clusters) => without(clusters, name))
  }

  async #prepare(url) {
    const client = this.#multiClient.connect(url)
    await createTopic(client, LIST_TOPIC, LIST_RETENTION)
    await setPolicy(client, this.#channels, this.#topicPolicy)
  }

  /** Resolves when one cluster has the new list. The others get it too, at the latest when they are back. */
  async #change(edit) {
    // This program may have just started, and know an old list.
    await this.#queryAll(async (client) => {
      for await (const {value} of history(client, LIST_TOPIC, NO_RETRY)) this.#multiClient.updateList(value)
    })
    const {version, clusters} = this.#multiClient.clusterList
    this.#multiClient.updateList({version: version + 1, clusters: edit(clusters)})
    await Promise.any([...this.#multiClient.clients.values()].map((client) => this.#publishList(client)))
  }

  #publishList(client) {
    if (!this.#publishers.has(client)) {
      this.#publishers.set(client, createPublisher(client, LIST_TOPIC, {patienceMs: TIMEOUT_MS}))
      // A cluster that was down gets the list when it is back.
      client.onState(({kind}) => kind === 'live' && this.#publishList(client).catch(() => {}))
    }
    return this.#publishers.get(client).publish(this.#multiClient.clusterList)
  }

  /** Whether a cluster has as many subscribers as any other. */
  async #isReadByAll(name) {
    const counts = new Map()
    await this.#queryAll(async (client, each) => {
      counts.set(each, (await getOccupancy(client, LIST_TOPIC, NO_RETRY)).streams)
    })
    return counts.get(name) >= Math.max(...counts.values())
  }

  async #isEmpty(name) {
    try {
      for await (const topic of listTopics(this.#multiClient.clients.get(name), NO_RETRY)) {
        if (topic.name !== LIST_TOPIC && topic.messages > 0) return false
      }
      return true
    } catch {
      return false
    }
  }

  /** Queries every cluster, and ignores those that are down. */
  #queryAll(query) {
    return Promise.allSettled([...this.#multiClient.clients].map(([name, client]) => query(client, name)))
  }
}

/** Polls until the condition holds, without keeping the process alive. */
async function until(condition) {
  while (!(await condition())) await pause(POLL_INTERVAL_MS, undefined, {ref: false})
}

function without(clusters, name) {
  return clusters.filter((cluster) => cluster.name !== name)
}

function replaced(clusters, name, change) {
  return clusters.map((cluster) => (cluster.name === name ? {...cluster, ...change} : cluster))
}
