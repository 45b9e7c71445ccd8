import {createClient, createPublisher, createTopic} from '../../clients/ts/dist/index.js'

/** Publishes the changes of all orders to one topic, in the order of their commits. */
export class OrderPublisher {
  #client
  #publisher

  constructor(brokers) {
    this.#client = createClient({url: brokers})
    this.#publisher = createPublisher(this.#client, 'orders')
  }

  /** Creates the topic, and makes open pages load again: the last server may have left changes unpublished. */
  async prepare(options) {
    await createTopic(this.#client, 'orders', {}, options)
    await this.#publisher.publish(null)
  }

  /** Resolves when this change is stored, or the publish has failed. A delivered order leaves the list. */
  publish(order) {
    const options = order.state === 'delivered' ? {type: 'deleted'} : {}
    return this.#publisher.publish(order, options).catch(({message}) => console.error(`can't publish order ${order.id}: ${message}`))
  }

  close() {
    this.#client.close()
  }
}
