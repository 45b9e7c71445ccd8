import assert from 'node:assert/strict'
import {setTimeout as pause} from 'node:timers/promises'

import {createClient, createTopic} from '../../../clients/ts/dist/index.js'
import {signToken} from '../../../clients/ts/dist/server/index.js'
import {until} from '../../browser/support/until.js'
import {STEP_TIMEOUT_MS} from './operator.js'

const TOPIC = 'numbers'

const PUBLISH_INTERVAL_MS = 100

/** A backend that publishes the numbers from 0 through the Service, and a page that subscribes to them there. */
export class Traffic {
  acknowledged = []
  /** What nodes have answered when they couldn't write. A stopping node's rejection is not among them. */
  #stalls = []
  #received = []
  #gaps = []
  #operator
  #secret
  #next = 0
  #client
  #subscription

  static async start(t, operator) {
    const traffic = new Traffic(operator)
    t.after(() => traffic.#client?.close())
    await traffic.connect()
    await createTopic(traffic.#client, TOPIC, {maxMessages: 100_000})
    return traffic
  }

  constructor(operator) {
    this.#operator = operator
  }

  /** Creates a client with the current token secret. Its subscription continues that of the last client. */
  async connect() {
    const from = this.#subscription?.cursor ?? 'earliest'
    await this.#client?.close()
    this.#secret = await this.#operator.tokenSecret()
    this.#client = createClient({url: await this.#operator.serviceUrl(), token: () => this.token(), fetch: this.#fetch})

    const onGap = ({reason}) => this.#gaps.push(reason)
    this.#subscription = this.#client.subscribe(TOPIC, ({value}) => this.#received.push(value), {from, onGap})
    await this.#subscription.ready
  }

  token() {
    return signToken(this.#secret, {service: true, manage: TOPIC, publish: TOPIC, subscribe: TOPIC})
  }

  /** Returns how long the publish has taken, in milliseconds. */
  async publish() {
    const began = performance.now()
    const value = this.#next++
    await this.#client.publish(TOPIC, value, {patienceMs: STEP_TIMEOUT_MS})
    this.acknowledged.push(value)
    return performance.now() - began
  }

  /** Publishes for as long as an action takes, and checks all messages. Returns the nodes' answers that show a stall. */
  async during(t, action) {
    this.#stalls = []
    let isDone = false
    let slowestMs = 0
    const publishing = async () => {
      while (!isDone) {
        slowestMs = Math.max(slowestMs, await this.publish())
        await pause(PUBLISH_INTERVAL_MS)
      }
    }
    await Promise.all([publishing(), action().finally(() => (isDone = true))])

    await this.check()
    t.diagnostic(`${this.acknowledged.length} messages so far; the slowest publish took ${Math.round(slowestMs)} ms`)
    return this.#stalls
  }

  /** Asserts that the subscriber and each node have every acknowledged message, once and in order, and no other. */
  async check() {
    await this.publish()
    await until('the last message', () => this.#received.at(-1) === this.acknowledged.at(-1))
    assert.deepEqual({received: this.#received, gaps: this.#gaps}, {received: this.acknowledged, gaps: []})

    const token = await this.token()
    for (const {metadata} of (await this.#operator.get('pods --selector app=repl')).items) {
      const lines = await this.#operator.run(`echo ${token} |
        kubectl exec --stdin ${metadata.name} -- repl sub ${TOPIC} --from earliest --exit-at-ready --output json --token-file /dev/stdin`)
      const stored = lines.split('\n').filter((line) => line.startsWith('{')).map((line) => JSON.parse(line).value)
      assert.deepEqual(stored, this.acknowledged, metadata.name)
    }
  }

  /** Asserts that the subscriber is told of a new cluster, which has exactly the first `count` messages. */
  async checkNewCluster(count) {
    await until('a gap', () => this.#gaps.length > 0, STEP_TIMEOUT_MS)
    assert.deepEqual(this.#gaps.splice(0), ['epoch'])
    this.acknowledged.length = count
    this.#received = [...this.acknowledged]
    await this.check()
  }

  #fetch = async (url, init) => {
    if (init.method !== 'POST') return fetch(url, init)

    // Each publish opens a new connection, so that all nodes get some.
    const response = await fetch(url, {...init, headers: {...Object.fromEntries(new Headers(init.headers)), connection: 'close'}})
    if (response.status >= 500) {
      const {code, detail} = await response.clone().json()
      if (code !== 'stopping') this.#stalls.push(`${code}: ${detail}`)
    }
    return response
  }
}
