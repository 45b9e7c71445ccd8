// A small application, for the console to show.

import {randomUUID} from 'node:crypto'
import {setTimeout as pause} from 'node:timers/promises'

const RECONNECT_MS = 500
const USERS = ['ada', 'bruno', 'chen', 'dara', 'emil', 'farah', 'gus']
const SELECTIONS = ['topic=prices&topic=chat:lobby', 'match=orders:*', 'topic=prices', 'topic=chat:lobby&match=sensors:*']

/** Creates topics, and publishes and subscribes on all nodes until the test ends. */
export async function keepBusy(t, nodes) {
  // A policy holds the defaults for topics that match a pattern.
  await nodes[0].send('PUT', '/policies/chat:*', {presence: true, autoCreate: true, retention: {maxAgeSeconds: 604_800}})
  for (const name of ['chat:lobby', 'orders:1042', 'orders:1043', 'prices', 'sensors:hall']) await nodes[0].create(name)
  let ticks = 0
  let pending = 0
  const publish = (topic, amount, message) => {
    const body = Array.from({length: amount}, (_, n) => JSON.stringify({...message(ticks + n), key: randomUUID()})).join('\n')
    pending++
    // Like a client, goes on to the next node if one is down. The idempotency keys prevent duplicates.
    const send = ([node, ...others]) => fetch(`${node.url}/topics/${topic}`, {method: 'POST', headers: {'Content-Type': 'application/x-ndjson'}, body})
      .then((response) => response.text()).catch(() => others.length && send(others))
    send([nodes[ticks % nodes.length], ...nodes]).then(() => pending--)
  }
  const stop = new AbortController()
  const subscribe = async (n) => {
    const path = `/sse?${SELECTIONS[n % SELECTIONS.length]}&as=${USERS[n % USERS.length]}`
    for (let turn = n; !stop.signal.aborted; turn += 1 + (n % 2)) {
      await fetch(nodes[turn % nodes.length].url + path, {signal: AbortSignal.any([stop.signal])}).then((response) => response.text()).catch(() => {})
      await pause(RECONNECT_MS)
    }
  }
  for (let n = 0; n < 17; n++) subscribe(n)
  t.after(() => stop.abort())
  const timer = setInterval(() => {
    if (pending > 10) return
    ticks++
    const wave = Math.round(24 + 8 * Math.sin(ticks / 130) + 4 * Math.sin(ticks / 31) + 8 * Math.random())
    publish('prices', wave, (n) => ({type: 'tick', headers: {source: 'exchange'}, value: {symbol: ['REPL', 'RAFT', 'SSE'][n % 3], price: 100 + ((n * 7) % 23) / 4}}))
    publish('sensors:hall', 8, (n) => ({value: {celsius: 20 + (n % 9) / 4}}))
    if (ticks % 2) publish('chat:lobby', 1, (n) => ({value: {from: USERS[n % USERS.length], text: `hello ${n}`}}))
  }, 200)
  t.after(() => clearInterval(timer))
}
