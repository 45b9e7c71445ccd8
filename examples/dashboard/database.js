/** The states of an order, from first to last. */
const STATES = ['paid', 'packed', 'sent', 'delivered']

const CUSTOMERS = ['Ada', 'Alan', 'Barbara', 'Dennis', 'Edsger', 'Grace', 'Katherine', 'Ken', 'Leslie', 'Radia']
const GOODS = {Teapot: 34, Lamp: 59, 'Desk chair': 189, Notebook: 6.5, Kettle: 42, Bookshelf: 120, Umbrella: 25}

/** With this many open orders, nobody buys any more. */
const OPEN_MAX = 40

/** Stands in for the shop's database. It has all orders that are not delivered yet. */
export class Database {
  #orders = new Map()
  #lastId = 1000
  #onCommit

  /** @param onCommit Called with an order after each of its changes. */
  constructor(onCommit) {
    this.#onCommit = onCommit
  }

  orders() {
    return [...this.#orders.values()]
  }

  buy(customer, item, price) {
    this.#commit({id: ++this.#lastId, state: STATES[0], customer, item, price})
  }

  /** Places or advances a random order. The fewer orders are open, the likelier a new one is. */
  simulateChange() {
    const order = this.orders()[Math.floor(Math.random() * OPEN_MAX)]
    if (!order) return this.buy(pick(CUSTOMERS), ...pick(Object.entries(GOODS)))
    this.#commit({...order, state: STATES[STATES.indexOf(order.state) + 1]})
  }

  #commit(order) {
    if (order.state === 'delivered') this.#orders.delete(order.id)
    else this.#orders.set(order.id, order)
    this.#onCommit(order)
  }
}

function pick(list) {
  return list[Math.floor(Math.random() * list.length)]
}
