import {MultiClusterClient, newId} from '/sharding.js'

const RENDER_EVERY_MS = 250

/** Lines that each channel keeps. */
const LINES_MAX = 100

const error = document.getElementById('error')

/** Sends a request to the page's own server. */
async function callApi(path, body) {
  const headers = {'Content-Type': 'application/json'}
  const response = await fetch(path, body && {method: 'POST', headers, body: JSON.stringify(body)})
  if (!response.ok) throw new Error(await response.text())
  return response.json()
}

async function attempt(action) {
  error.textContent = ''
  await action().catch(({message}) => (error.textContent = message))
}

function copyOf(template) {
  return document.getElementById(template).content.firstElementChild.cloneNode(true)
}

function setBadge(badge, cluster = '') {
  badge.textContent = cluster
  badge.dataset.colour = cluster % 5
}

function show({topic, value, headers, createdAt}, cluster) {
  // The message may come from a program that knows nothing of this page.
  const {name = '', text = JSON.stringify(value)} = Object(value)
  const {id = createdAt} = headers
  const badge = document.createElement('b')
  badge.className = 'badge'
  setBadge(badge, cluster)
  addLine(topic, id, name, text).prepend(badge)
  const lines = document.getElementById(topic).querySelectorAll('li:not(.unsent)')
  if (lines.length > LINES_MAX) lines[0].remove()
}

/** Shows the user's message, marked, until it comes back from a cluster. Its id makes it safe to send again. */
async function send(topic, text, id = newId()) {
  const line = addLine(topic, id, 'Sending…', text)
  line.className = 'unsent'
  line.scrollIntoView({block: 'nearest'})
  try {
    await client.publish(topic, {name: 'You', text}, id)
  } catch ({message}) {
    const again = document.createElement('button')
    again.textContent = 'Send again'
    again.addEventListener('click', () => send(topic, text, id))
    line.querySelector('i').textContent = 'Not sent'
    line.title = message
    line.append(again)
  }
}

/** Inserts a line sorted by id, since messages from several clusters arrive out of order. It replaces its unsent copy. */
function addLine(topic, id, label, text) {
  const list = document.getElementById(topic).querySelector('ol')
  list.querySelector(`.unsent[data-id="${CSS.escape(id)}"]`)?.remove()

  const line = document.createElement('li')
  const author = document.createElement('i')
  author.textContent = label
  line.dataset.id = id
  line.append(author, text)
  const next = [...list.children].findLast((other) => other.dataset.id < id)?.nextSibling
  list.insertBefore(line, next === undefined ? list.firstChild : next)
  return line
}

function addChannel(topic) {
  const section = copyOf('channel')
  const name = topic.split(':').at(-1)
  const {text} = section.querySelector('form').elements
  section.id = topic
  section.querySelector('.name').textContent = name
  text.placeholder = `Write to ${name}`
  text.ariaLabel = text.placeholder
  section.querySelector('form').addEventListener('submit', (event) => {
    event.preventDefault()
    send(topic, text.value)
    text.value = ''
  })
  document.getElementById('channels').append(section)
}

function addCluster(name) {
  const item = copyOf('cluster')
  const power = item.querySelector('.power')
  item.id = `cluster-${name}`
  setBadge(item.querySelector('.badge'), name)
  power.addEventListener('click', () => attempt(() => callApi(power.dataset.action, {name})))
  item.querySelector('.leave').addEventListener('click', () => attempt(() => callApi('/leave', {name})))
  document.getElementById('clusters').append(item)
  return item
}

/** Shows the clusters, and which of them each channel is on. */
function render() {
  const placed = channels.map((topic) => [topic, client.clustersFor(topic)[0]])
  for (const [topic, cluster] of placed) setBadge(document.getElementById(topic).querySelector('.badge'), cluster)
  const {clusters} = client.clusterList
  for (const item of document.querySelectorAll('#clusters li')) {
    if (!clusters.some(({name}) => item.id === `cluster-${name}`)) item.remove()
  }
  for (const {name, writable} of clusters) {
    const item = document.getElementById(`cluster-${name}`) ?? addCluster(name)
    const isUp = client.isUp(name)
    const count = placed.filter(([, cluster]) => cluster === name).length
    const power = item.querySelector('.power')
    item.querySelector('.state').textContent = !isUp ? 'down' : writable ? `channels: ${count}` : 'read only'
    item.querySelector('.leave').disabled = !writable || !isUp
    power.textContent = isUp ? 'Kill' : 'Start'
    power.dataset.action = isUp ? '/kill' : '/start'
  }
}

document.getElementById('add').addEventListener('click', () => attempt(() => callApi('/add', {})))
// The browser asks before the user leaves a message unsent.
addEventListener('beforeunload', (event) => document.querySelector('.unsent') && event.preventDefault())
const {clusterList, channels} = await callApi('/chat')
// Checks once a second whether a cluster is back.
const client = new MultiClusterClient(clusterList, {backoffMaxMs: 1_000})
channels.forEach(addChannel)
client.subscribe(channels, show)
render()
setInterval(render, RENDER_EVERY_MS)
