import {createClient, createPublisher} from '../../clients/ts/dist/index.js'
import {setPolicy} from '../../clients/ts/dist/server/index.js'

/**
 * An order's topic is created by the first publish, and keeps the newest version. It is deleted an hour after the last
 * publish, when the order is long delivered.
 */
const TOPIC_POLICY = {autoCreate: true, retention: {maxMessages: 1}, expireAfterSeconds: 3600}

/** Publishes every version of an order to the order's own topic. */
export class OrderPublisher {
  #client
  /** One for each open order: it sends the versions one after another. */
  #publishers = new Map()

  constructor(brokers) {
    this.#client = createClient({url: brokers})
  }

  async prepare(options) {
    await setPolicy(this.#client, 'orders:*', TOPIC_POLICY, options)
  }

  /** Resolves when this version is stored, or the publish has failed. */
  publish(order) {
    const {id, state} = order
    const publisher = this.#publishers.get(id) ?? createPublisher(this.#client, `orders:${id}`)
    if (state === 'delivered') this.#publishers.delete(id)
    else this.#publishers.set(id, publisher)
    return publisher.publish(order).catch(({message}) => console.error(`can't publish order ${id}: ${message}`))
  }

  close() {
    this.#client.close()
  }
}
