import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {randomUUID} from 'node:crypto'
import {once} from 'node:events'
import {request} from 'node:http'

import {Broker} from '../browser/support/broker.js'
import {substitute} from '../browser/support/document.js'
import {configurationOf, PROXIES, skipWithout, startProxy} from '../browser/support/proxy.js'
import {until, untilEqual} from '../browser/support/until.js'
import {testInOwnNetwork} from './support/network.js'

/** Not loopback, which is never limited. */
const [ADA, BOB, EVE] = ['192.0.2.1', '192.0.2.2', '192.0.2.3']

/** Ways to claim to be Bob, or to be nobody. */
const FORGED = [
  {'X-Forwarded-For': BOB},
  {Forwarded: `for=${BOB}`},
  {'X-Forwarded-For': BOB, Forwarded: `for=${BOB}`},
  {'X-Forwarded-For': '127.0.0.1'},
  {'X-Forwarded-For': 'unknown'},
]

/** One topic and six streams for each client: a quarter of its connections is reserved for other requests. */
const LIMITS = ['--max-creation-rate', '1', '--max-connections-per-address', '8']

for (const [name, {port, wrap}] of Object.entries(PROXIES)) {
  const options = {addresses: [ADA, BOB, EVE], skip: skipWithout(name)}

  testInOwnNetwork(`behind ${name}, each client is shown and limited by its own address, whatever it claims`, options, async (t) => {
    const node = await Broker.start(t, '--insecure', '--trusted-proxy', '127.0.0.1', ...LIMITS)
    const settings = configurationOf(name)
    // Registered before the proxy, which waits for open streams when it stops.
    const streams = []
    t.after(() => streams.forEach((stream) => stream.destroy()))
    const proxy = await startProxy(t, name, wrap(substitute(settings, {7375: node.port, 7385: node.port, 7395: node.port})), port)

    /** Opens a stream, and returns what it sends until it is live or has ended. */
    const subscribe = async (url, from, headers) => {
      const stream = await send(`${url}/sse?topic=news`, from, headers)
      streams.push(stream)
      let text = ''
      stream.setEncoding('utf8').on('data', (more) => (text += more))
      await until('the start of a stream', () => text.includes('repl.ready') || stream.readableEnded)
      return text
    }

    for (const headers of [{}, ...FORGED]) assert.match(await subscribe(proxy, ADA, headers), /repl\.ready/)
    assert.equal(await createTopic(proxy, ADA), 201)
    for (const headers of [{}, ...FORGED]) {
      assert.match(await subscribe(proxy, ADA, headers), /^:.*--max-connections-per-address/m)
      assert.equal(await createTopic(proxy, ADA, headers), 429)
    }

    // Eve goes past the proxy.
    assert.match(await subscribe(node.url, EVE, FORGED[2]), /repl\.ready/)
    assert.equal(await createTopic(node.url, EVE, FORGED[0]), 201)
    assert.equal(await createTopic(node.url, EVE, FORGED[1]), 429)

    assert.match(await subscribe(proxy, BOB), /repl\.ready/)
    assert.equal(await createTopic(proxy, BOB), 201)

    const shown = (await node.get('/streams')).streams.map(({address}) => address.replace(/:\d+$/, ':port'))
    assert.deepEqual(shown, [...Array(6).fill(ADA), `${EVE}:port`, BOB])
  })
}

const ALL_PROXIES = {addresses: [ADA], skip: Object.keys(PROXIES).map(skipWithout).find(Boolean) ?? false}

testInOwnNetwork('behind each proxy, a phone that loses its network goes offline', ALL_PROXIES, async (t) => {
  const phones = await Promise.all(Object.entries(PROXIES).map(async ([name, {port, wrap}]) => {
    // HAProxy detects the loss itself. For the others, the test shortens the default of 50 s.
    const recheck = ['--presence-recheck', name === 'haproxy' ? 'never' : '5s']
    const node = await Broker.start(t, '--insecure', ...recheck, '--presence-grace', '100ms', '--keep-alive', '500ms')
    await node.send('POST', '/topics', {name: 'room', presence: true})
    const replacements = {7375: node.port, 7385: node.port, 7395: node.port, '30s': '1s'}
    const proxy = await startProxy(t, name, wrap(substitute(configurationOf(name), replacements)), port)
    return {node, url: `${proxy}/sse?topic=room&as=${name}`}
  }))
  const members = async () => {
    const lists = await Promise.all(phones.map(({node}) => node.get('/topics/room/presence')))
    return lists.flatMap(({members}) => members.map(({id}) => id)).sort()
  }

  const streams = await Promise.all(phones.map(({url}) => send(url, ADA)))
  await untilEqual('the members', members, ['caddy', 'haproxy', 'nginx'])
  execFileSync('ip', ['address', 'delete', `${ADA}/32`, 'dev', 'lo'])
  await untilEqual('the members', members, []).finally(() => streams.forEach((stream) => stream.destroy()))
})

/** Returns the status of the response. */
async function createTopic(url, from, headers) {
  const body = JSON.stringify({name: randomUUID()})
  const response = await send(`${url}/topics`, from, {...headers, 'Content-Type': 'application/json'}, body)
  return response.resume().statusCode
}

/** Sends a request from an address, which `fetch` can't, on a new connection. */
async function send(url, from, headers, body) {
  const outgoing = request(url, {method: body ? 'POST' : 'GET', localAddress: from, headers, agent: false})
  const [response] = await once(outgoing.end(body), 'response')
  return response
}
