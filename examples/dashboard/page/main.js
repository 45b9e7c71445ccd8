import {createClient, watchRows} from '/client/index.js'

const connection = document.getElementById('connection')
const template = document.querySelector('template').content.firstElementChild
const euros = new Intl.NumberFormat('en', {style: 'currency', currency: 'EUR'})

/** Shows each order in the list of its state. The cards of unchanged orders stay where they are. */
function show(orders) {
  for (const shown of document.querySelectorAll('li')) {
    const {id, version} = shown.dataset
    if (orders.get(id)?.version !== Number(version)) shown.remove()
  }
  for (const order of orders.values()) {
    if (!document.querySelector(`[data-id="${order.id}"]`)) document.getElementById(order.state).prepend(card(order))
  }
  for (const section of document.querySelectorAll('section')) {
    section.querySelector('.total').textContent = section.querySelector('ol').childElementCount
  }
}

function card({id, version, customer, item, price}) {
  const element = template.cloneNode(true)
  element.dataset.id = id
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
  const response = await fetch(path)
  if (!response.ok) throw new Error(`${path}: ${response.status}`)
  return response.json()
}

const client = createClient({url: await getJson('/brokers')})
client.onState(showConnection)
watchRows(client, 'orders', {load: () => getJson('/orders'), onChange: show})
