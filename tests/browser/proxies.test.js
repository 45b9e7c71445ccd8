import assert from 'node:assert/strict'
import {once} from 'node:events'
import {readFileSync} from 'node:fs'
import {createServer, get} from 'node:http'
import test from 'node:test'
import {createGunzip} from 'node:zlib'

import {Broker, freePorts, startCluster} from './support/broker.js'
import {Document} from './support/document.js'
import {browse, openPage, skip, subscribe} from './support/page.js'
import {configurationOf, PROXIES, startProxy, skipWithout} from './support/proxy.js'
import {until, untilEqual} from './support/until.js'

const EXAMPLE = readFileSync(new URL('../../examples/nginx/nginx.conf', import.meta.url), 'utf8')

/** Where the guide's configurations find the nodes. */
const NODES = [7375, 7385, 7395, 7405]

for (const name of Object.keys(PROXIES)) {
  test(`a page behind ${name} receives every message while nodes die`, {skip: skip || skipWithout(name)}, async (t) => {
    const nodes = await startCluster(t)
    await nodes[0].create('chat')
    const url = await startInFrontOf(t, name, nodes)
    const stream = await subscribe(await openPage(t), `${url}/sse?topic=chat`)
    await stream.next('repl.ready')
    const published = []
    const publish = async () => {
      const key = `key-${published.length}`
      const message = {value: published.length}
      const stored = await until('an acknowledged publish', async () => {
        const response = await fetch(`${url}/topics/chat`, {
          method: 'POST',
          headers: {'Content-Type': 'application/json', 'Idempotency-Key': key},
          body: JSON.stringify(message),
        }).catch(() => undefined)
        return response?.ok && response.json()
      })
      published.push(stored)
      await stream.message(stored.id)
    }
    await publish()
    for (const node of nodes) {
      await node.kill()
      await publish()
      await node.run()
      await publish()
    }
    assert.deepEqual(
      (await stream.messages()).map(({data}) => data),
      published,
    )
    assert.equal((await stream.state()).readyState, 'open')
  })
}

for (const name of Object.keys(PROXIES)) {
  test(`${name} sends a publish without an idempotency key only once`, {skip: skipWithout(name)}, async (t) => {
    const published = []
    const nodes = await Promise.all([1, 2, 3].map(() => startCrashingNode(t, published)))
    const url = await startInFrontOf(t, name, nodes)
    const headers = {'Content-Type': 'application/json'}
    for (const value of [1, 2, 3]) {
      // The response is a 502, except that HAProxy closes a reused connection without one.
      await fetch(`${url}/topics/chat`, {method: 'POST', headers, body: JSON.stringify({value})}).catch(() => {})
    }
    assert.deepEqual(published, ['{"value":1}', '{"value":2}', '{"value":3}'])
  })
}

for (const name of Object.keys(PROXIES)) {
  test(`a stream behind ${name} can have 256 topics with long names`, {skip: skipWithout(name)}, async (t) => {
    const node = await Broker.start(t)
    const url = await startInFrontOf(t, name, [node, node, node])
    const topics = Array.from({length: 256}, (_, n) => `topic=${String(n).padStart(240, '-')}`)
    const {status, body} = await fetch(`${url}/sse?${topics.join('&')}`)
    await body.cancel()
    assert.equal(status, 200)
  })
}

for (const name of Object.keys(PROXIES)) {
  test(`a stream behind ${name} stays compressed, and arrives event by event`, {skip: skipWithout(name)}, async (t) => {
    // A heartbeat would push out an event that the proxy holds back.
    const node = await Broker.start(t, '--auto-create', '--keep-alive', '10m')
    const url = await startInFrontOf(t, name, [node, node, node])
    const [response] = await once(get(`${url}/sse?topic=chat&compress=gzip`, {headers: {'Accept-Encoding': 'gzip'}}), 'response')
    try {
      assert.equal(response.headers['content-encoding'], 'gzip')
      let text = ''
      response.pipe(createGunzip()).setEncoding('utf8').on('data', (part) => (text += part))
      await until('the stream to be ready', () => text.includes('repl.ready'))
      for (const times of [1, 1, 4_000, 1]) {
        const message = await node.publish('chat', {value: 'Grüße, 世界 '.repeat(times)})
        await until('the message', () => text.endsWith(`data: ${JSON.stringify(message)}\n\n`))
      }
      assert.ok(response.socket.bytesRead < text.length / 10, `${response.socket.bytesRead} bytes`)
    } finally {
      response.destroy()
    }
  })
}

for (const name of Object.keys(PROXIES)) {
  test(`${name} tells the streams of another origin to retry until a node is back`, {skip: skip || skipWithout(name)}, async (t) => {
    const page = await openPage(t, {host: 'other.example'})
    const node = await Broker.start(t, '--insecure', '--auto-create', '--cors-origin', new URL(page.url()).origin)
    // Caddy would wait for a node during each request.
    const url = await startInFrontOf(t, name, [node, node, node], (settings) => settings.replaceAll('_duration 5s', '_duration 100ms'))
    const untilAllHave = (...values) =>
      untilEqual('the messages', () => page.evaluate(() => window.readers.map(({values}) => values)), Array(4).fill(values))
    await node.publish('chat', {value: 'before'})
    await page.evaluate(startReaders, url)
    await untilAllHave('before')

    await node.kill()
    for (const path of ['/sse?topic=chat', '/topics/chat/sse?format=text', '/.well-known/mercure?topic=chat']) await assertRetry(url + path)
    for (const [path, options] of [['/topics/chat/sse?tail=1&format=raw'], ['/topics/chat', {method: 'POST'}], ['/cursor', {headers: {}}]]) {
      const {status, headers} = await requestStream(url + path, options)
      assert.ok([502, 503, 504].includes(status), `${path}: ${status}`)
      assert.equal(headers['access-control-allow-credentials'], undefined)
    }
    await until('a retry for each reader', () => page.evaluate(() => window.readers.every(({retries}) => retries > 0)))
    // The client sets its clock by this header.
    const readDate = async (url) => (await fetch(url, {headers: {Accept: 'text/event-stream'}})).headers.get('Date')
    assert.match(await page.evaluate(readDate, `${url}/sse?topic=chat`), / GMT$/)

    await node.run()
    await node.publish('chat', {value: 'after'})
    await untilAllHave('before', 'after')
  })
}

test('the console and the manual work under a path prefix', {skip: skip || skipWithout('nginx')}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  const {location} = Document.of('docs/reverse-proxy.md').codeBlocks('Below a path of your site', 'nginx', 'location')
  const url = await startInFrontOf(t, 'nginx', [node, node, node], (server) => server.replace(/}\n$/, `${location}}\n`))
  const page = await browse(t, `${url}/hub/console#/topics`)
  await page.getByText('Node 1', {exact: true}).waitFor()
  const published = await fetch(`${url}/hub/topics/a%2Fb`, {
    method: 'POST',
    headers: {'Content-Type': 'application/json'},
    body: '{"value": "below a path"}',
  })
  assert.equal(published.status, 201)
  await page.getByRole('link', {name: 'a/b'}).click()
  await page.getByText('below a path').waitFor()
  await page.getByRole('link', {name: 'Manual'}).click()
  await page.getByRole('link', {name: 'FAQ'}).first().click()
  await page.getByRole('heading', {level: 1, name: 'FAQ'}).waitFor()
  await page.waitForURL(`${url}/hub/docs/faq`)
  await node.kill()
  await assertRetry(`${url}/hub/sse?topic=chat`)
})

test("the nginx example has all settings of the manual's configuration", () => {
  const settings = configurationOf('nginx').split('\n').map((line) => line.trim()).filter((line) => !/^(#|listen )/.test(line))
  assert.deepEqual(settings.filter((line) => !EXAMPLE.includes(line)), [])
})

test(
  'nginx distributes streams evenly among four nodes, and a path can use some of them',
  {skip: skipWithout('nginx')},
  async (t) => {
    // Keep the responses: Node.js closes a stream when its response is garbage-collected.
    const streams = []
    t.after(() => Promise.all(streams.map(({body}) => body.cancel())))
    const nodes = await startCluster(t)
    nodes.push(await Broker.start(t, '--join', nodes[0].peer))
    await nodes[0].create('chat')
    const listen = await freePorts()
    const url = await startProxy(t, 'nginx', withPorts(EXAMPLE, nodes, {8000: listen}), listen)
    const open = async (path) => {
      const response = await fetch(url + path)
      streams.push(response)
      assert.equal(response.status, 200)
    }
    const counts = () => Promise.all(nodes.map(openStreams))

    // The check for readiness was a request too, so the first node varies. 40 streams are ten rounds in any case.
    for (let n = 0; n < 40; n++) await open('/sse?topic=chat')
    await untilEqual('even counts', counts, [10, 10, 10, 10])
    for (let n = 0; n < 10; n++) await open('/readers/sse?topic=chat')
    await untilEqual('more on two nodes', counts, [10, 10, 15, 15])
  },
)

async function openStreams(node) {
  const text = await (await fetch(`${node.url}/metrics`)).text()
  return Number(/^repl_http_streams (\d+)$/m.exec(text)[1])
}

/** Starts a proxy with the guide's configuration, and returns its URL. */
async function startInFrontOf(t, name, nodes, edit = (settings) => settings) {
  const {port, wrap} = PROXIES[name]
  const listen = await freePorts()
  return startProxy(t, name, wrap(withPorts(edit(configurationOf(name)), nodes, {[port]: listen})), listen)
}

/** Requests a stream. It uses a new connection, because HAProxy closes a reused one instead of sending an error. */
async function requestStream(url, options) {
  const [response] = await once(get(url, {headers: {Accept: 'text/event-stream'}, agent: false, ...options}), 'response')
  return {status: response.statusCode, headers: response.headers, body: (await response.toArray()).join('')}
}

async function assertRetry(url) {
  const {status, headers, body} = await requestStream(url)
  assert.deepEqual([status, headers['content-type'], headers['cache-control']], [200, 'text/event-stream', 'no-store'], url)
  assert.match(body, /^: no node is available\nretry: 2\d{3}\n$/)
}

/** Runs in a page. Subscribes with a plain `EventSource`, one with credentials, and the client with each transport. */
async function startReaders(url) {
  const {createClient} = await import('/dist/index.js')
  const sources = [false, true].map((withCredentials) => {
    const reader = {values: [], retries: -1}
    const source = new EventSource(`${url}/sse?topic=chat&after=earliest`, {withCredentials})
    source.onmessage = ({data}) => reader.values.push(JSON.parse(data).value)
    source.onopen = () => reader.retries++
    return reader
  })
  const clients = [undefined, 'polling'].map((transport) => {
    const reader = {values: [], retries: 0}
    const client = createClient({url, transport})
    client.subscribe('chat', ({value}) => reader.values.push(value), {from: 'earliest'})
    client.onState(({error}) => error?.code === 'ended' && reader.retries++)
    return reader
  })
  window.readers = [...sources, ...clients]
}

/** A node that takes each publish, and dies before it responds. */
async function startCrashingNode(t, published) {
  const server = createServer(async (request, response) => {
    if (request.method === 'GET') return response.end()
    let body = ''
    for await (const chunk of request) body += chunk
    published.push(body)
    request.socket.destroy()
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    server.closeAllConnections()
    server.close()
  })
  return {port: server.address().port}
}

/** Replaces the ports by those of this test. */
function withPorts(settings, nodes, more) {
  const ports = {...Object.fromEntries(nodes.map(({port}, n) => [NODES[n], port])), ...more}
  return settings.replace(/\b\d{4}\b/g, (port) => ports[port] ?? port)
}
