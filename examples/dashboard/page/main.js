import {createClient, getCluster, watchRows} from '/client/index.js'

const LEADER_CHECK_MS = 3_000

const connection = document.getElementById('connection')
const template = document.querySelector('template').content.firstElementChild
const euros = new Intl.NumberFormat('en', {style: 'currency', currency: 'EUR'})

/** The card of each order that is shown. A changed order is a new object. */
const cards = new Map()

/** Why the orders may be out of date even with a live connection. */
let problem = 'loading the orders'
let hasLeader = true

/** Shows each order in the list of its state. The cards of unchanged orders stay where they are. */
function show(orders) {
  const current = new Set(orders.values())
  for (const order of cards.keys()) {
    if (current.has(order)) continue
    cards.get(order).remove()
    cards.delete(order)
  }
  for (const order of current) {
    if (cards.has(order)) continue
    cards.set(order, card(order))
    document.getElementById(order.state).prepend(cards.get(order))
  }
  for (const section of document.querySelectorAll('section')) {
    section.querySelector('.total').textContent = section.querySelector('ol').childElementCount
  }
}

function card({id, customer, item, price}) {
  const element = template.cloneNode(true)
  const texts = {item, price: euros.format(price), customer, number: `#${id}`}
  for (const [name, text] of Object.entries(texts)) element.querySelector(`.${name}`).textContent = text
  return element
}

function showStatus() {
  const {kind, url} = client.state
  const state = kind === 'live' && !hasLeader ? 'paused' : kind
  const texts = {
    live: `live from ${url}`,
    paused: 'paused, the cluster has no leader',
    'catching-up': 'catching up',
    offline: 'offline, reconnecting',
  }
  connection.textContent = problem ?? texts[state] ?? 'connecting'
  connection.dataset.state = problem ? 'outdated' : state
}

/** While most nodes are down, a stream stays open, but no change can be published. */
async function checkLeader() {
  // If no node responds, the connection's state says so.
  const cluster = await getCluster(client, {patienceMs: LEADER_CHECK_MS}).catch(() => undefined)
  hasLeader = cluster?.leader !== null
  showStatus()
}

function setProblem(text) {
  problem = text
  showStatus()
}

/** Called at the start, and whenever the page may have missed a change. */
async function load(signal) {
  setProblem(problem ?? 'loading the orders')
  const orders = await getJson('/orders', signal)
  setProblem(undefined)
  return orders
}

/** Fetches from the shop's own server. */
async function getJson(path, signal) {
  const response = await fetch(path, {signal})
  if (!response.ok) throw new Error(`${path}: ${response.status}`)
  return response.json()
}

// The client calls the function again if it fails.
const client = createClient({url: () => getJson('/brokers')})
client.onState(showStatus)
setInterval(checkLeader, LEADER_CHECK_MS)
watchRows(client, 'orders', {
  load,
  onChange: show,
  onLoadError: () => setProblem('can’t load the orders, retrying'),
  onError: ({message}) => setProblem(`no more updates: ${message}`),
})
