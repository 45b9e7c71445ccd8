// An application that keeps its session in a cookie, and replaces that cookie whenever the broker asks who the user is.
import assert from 'node:assert/strict'
import {once} from 'node:events'
import {createServer, request as forward} from 'node:http'
import {buffer} from 'node:stream/consumers'

import {Broker} from '../browser/support/broker.js'
import {issuer} from '../browser/support/console.js'
import {until, untilEqual} from '../browser/support/until.js'
import {testInEachEngine} from './support/engines.js'
import {openReader, startReaderSite} from './support/reader.js'

/** Starts the application and its broker. `received` lists the generation of the cookie in each call of the auth URL. */
async function startApplication(t) {
  const received = []
  const page = (cookie) => (_, response) => response.writeHead(200, {'Content-Type': 'text/html', 'Set-Cookie': cookie}).end('<!doctype html>')
  const site = await startReaderSite(t, {
    '/sign-in': page('generation=0; Path=/'),
    '/sign-out': page('generation=; Path=/; Max-Age=0'),
    '/auth': ({headers}, response) => {
      const generation = /generation=(\d+)/.exec(headers.cookie)?.[1]
      if (!generation) return response.writeHead(401).end()
      received.push(Number(generation))
      response.writeHead(200, {'Set-Cookie': `generation=${received.length}; Path=/`, 'Cache-Control': 'no-store'})
      response.end(JSON.stringify({sub: 'ada', exp: Date.now() / 1_000 + 3_600, repl: {subscribe: ['news']}}))
    },
  })
  const {flags, token} = issuer(t)
  const node = await Broker.start(t, '--auto-create', ...flags, '--auth-url', `${site}/auth`, '--cors-origin', site)
  const backend = {Authorization: `Bearer ${token('backend', '--admin', '--publish', 'news')}`}
  const publish = (value) => node.publish('news', {value}, backend)
  const revoke = () => node.send('POST', '/revocations', {subject: 'ada'}, backend)
  return {site, node, received, publish, revoke}
}

/** A proxy that serves the node below `/hub`, replaces `User-Agent`, and passes a response on only when it is complete. */
async function startBufferingProxy(t, node) {
  const proxy = {held: 0}
  const server = createServer(({url, headers}, response) => {
    forward(node.url + url.slice('/hub'.length), {headers: {...headers, 'user-agent': 'CDN'}}, async (upstream) => {
      if (upstream.statusCode === 200) proxy.held++
      const body = await buffer(upstream).catch(() => '')
      response.writeHead(upstream.statusCode, upstream.rawHeaders).end(body)
    })
      .on('error', () => response.destroy())
      .end()
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close().closeAllConnections())
  return Object.assign(proxy, {url: `http://127.0.0.1:${server.address().port}/hub`})
}

function subscribe({url, query}) {
  window.values = []
  new EventSource(`${url}/sse?${query}`, {withCredentials: true}).onmessage = ({data}) => window.values.push(JSON.parse(data).value)
}

const QUERIES = {short: 'topic=news&tail=1', long: `topic=news&tail=1&padding=${'x'.repeat(5_000)}`}

for (const [length, query] of Object.entries(QUERIES)) {
  testInEachEngine(`a stream with a ${length} URL that a proxy holds back does not undo a sign-out`, async (t, browser) => {
    const {site, node, publish} = await startApplication(t)
    const proxy = await startBufferingProxy(t, node)
    await publish('held back')
    const tab = await browser.open(`${site}/sign-in`)
    await tab.evaluate(subscribe, {url: proxy.url, query})
    await until('the stream to be held back', () => proxy.held > 0)

    await browser.open(`${site}/sign-out`)
    await node.stop()
    await untilEqual('the stream', () => tab.evaluate(() => window.values), ['held back'])
    assert.doesNotMatch(await tab.evaluate(() => document.cookie), /generation/)
  })

  testInEachEngine(`a stream with a ${length} URL gets each new cookie with one call, and resumes where it stopped`, async (t, browser) => {
    const {site, node, received, publish, revoke} = await startApplication(t)
    await publish(1)
    const tab = await browser.open(`${site}/sign-in`)
    await tab.evaluate(subscribe, {url: node.url, query})
    await untilEqual('the first message', () => tab.evaluate(() => window.values), [1])

    await revoke()
    for (const value of [2, 3]) await publish(value)
    await untilEqual('all messages', () => tab.evaluate(() => window.values), [1, 2, 3])
    assert.deepEqual(received, [0, 1])
    assert.match(await tab.evaluate(() => document.cookie), /generation=2/)
  })
}

testInEachEngine('the client gets each new cookie', async (t, browser) => {
  const {site, node, received, publish} = await startApplication(t)
  const reader = await openReader(browser, `${site}/sign-in`, {url: node.url, credentials: 'include', transport: 'stream'})
  await publish(1)
  await reader.waitForValues([1])

  // The second call is for the client's request for the list of nodes.
  await untilEqual('the cookie', () => reader.tab.evaluate(() => /generation=(\d+)/.exec(document.cookie)[1]), '2')
  assert.deepEqual(received, [0, 1])
})
