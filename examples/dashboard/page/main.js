import {createClient, getCursor} from '/client/index.js'

const connection = document.getElementById('connection')
const template = document.querySelector('template').content.firstElementChild
const euros = new Intl.NumberFormat('en', {style: 'currency', currency: 'EUR'})

/** Shows an order in the list of its state, unless a newer version is there. Delivered orders have no list. */
function show(order) {
  const shown = document.getElementById(`order-${order.id}`)
  if (shown && order.version <= shown.dataset.version) return
  shown?.remove()
  document.getElementById(order.state)?.prepend(card(order))
  for (const section of document.querySelectorAll('section')) {
    section.querySelector('.total').textContent = section.querySelector('ol').childElementCount
  }
}

function card({id, version, customer, item, price}) {
  const element = template.cloneNode(true)
  element.id = `order-${id}`
  element.dataset.version = version
  const texts = {item, price: euros.format(price), customer, number: `#${id}`}
  for (const [name, text] of Object.entries(texts)) element.querySelector(`.${name}`).textContent = text
  return element
}

function showConnection({kind, url}) {
  const texts = {live: `live from ${url}`, 'catching-up': 'catching up', offline: 'offline, reconnecting'}
  connection.textContent = texts[kind] ?? 'connecting'
  connection.dataset.state = kind
}

/** Fetches from the shop's own server. */
async function getJson(path) {
  return (await fetch(path)).json()
}

const client = createClient({url: await getJson('/brokers')})
client.onState(showConnection)

// First the cursor, then the database: what changes in between arrives with the stream.
// `patienceMs` is how long to retry.
const after = await getCursor(client, {patienceMs: Infinity})
for (const order of await getJson('/orders')) show(order)
client.subscribe({match: 'orders:*'}, ({value}) => show(value), {
  from: {after},
  onGap({reason}) {
    // After missed messages an order's latest version still arrives, unless its topic has expired (`recreated`)
    // or the cluster is new (`epoch`).
    if (reason === 'recreated' || reason === 'epoch') location.reload()
  },
})
