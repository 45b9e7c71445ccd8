import assert from 'node:assert/strict'
import {delimiter, dirname} from 'node:path'
import test from 'node:test'
import {setTimeout as pause} from 'node:timers/promises'

import {Broker, freePorts, REPL_BINARY} from './support/broker.js'
import {Document, substitute} from './support/document.js'
import {openPage, skip} from './support/page.js'
import {configurationOf, PROXIES, skipWithout, startProxy} from './support/proxy.js'
import {Shell} from './support/shell.js'
import {QUEUE_BYTES, startSlowLink} from './support/slow-link.js'
import {startTlsNode, writeCertificate} from './support/tls.js'
import {untilEqual} from './support/until.js'

const GUIDE = Document.of('docs/latest.md')
const {policy} = GUIDE.codeBlocks('The topics', 'sh', 'policy')
const {client, eventSource} = GUIDE.codeBlocks('A map', 'js', 'client', 'eventSource')
assert.deepEqual(GUIDE.unusedBlocks(), [])

const COURIERS = Array.from({length: 500}, (_, n) => `courier:${n}`)

/** In each tick, a fifth of the couriers report, which makes 19 kB, and the link carries a third of that: 500 kbit/s. */
const TICK = {ms: 100, turns: 5, linkBytes: 6_250}
const TICKS = 150

/** The promised 5 s, which allow for half a second in the link's queue, plus the rest of this link's queue. */
const AGE_TICKS_MAX = (5_000 - 500) / TICK.ms + QUEUE_BYTES / TICK.linkBytes

test('an EventSource on a slow link shows recent positions', {skip}, async (t) => {
  const node = await Broker.start(t)
  await checkMap(t, {node, code: eventSource})
})

test('an EventSource on a slow link shows recent positions over HTTP/2', {skip}, async (t) => {
  const certificate = writeCertificate(t)
  const node = await startTlsNode(t, certificate)
  await checkMap(t, {node, code: eventSource.replace('http:', 'https:'), env: {SSL_CERT_FILE: certificate.cert}})
})

test('the client on a slow link shows recent positions behind nginx', {skip: skip || skipWithout('nginx')}, async (t) => {
  const node = await Broker.start(t)
  const port = await freePorts()
  const ports = {7375: node.port, 7385: node.port, 7395: node.port, [PROXIES.nginx.port]: port}
  await startProxy(t, 'nginx', PROXIES.nginx.wrap(substitute(configurationOf('nginx'), ports)), port)
  await checkMap(t, {node, port, code: client.replace(/import (.*) from .*/, "const $1 = await import('/dist/index.js')")})
})

/** Runs a map of the guide behind a slow link to `port`, while couriers report and leave. */
async function checkMap(t, {node, port = node.port, code, env}) {
  await new Shell(t, {PATH: dirname(REPL_BINARY) + delimiter + process.env.PATH, REPL_SERVER: node.url, ...env}).run(policy)
  const stored = {}
  const report = async (topics, tick) => {
    const body = topics.map((topic) => JSON.stringify({topic, value: {tick, at: [52.52001, 13.40495]}})).join('\n')
    const response = await fetch(`${node.url}/messages`, {method: 'POST', headers: {'Content-Type': 'application/x-ndjson'}, body})
    assert.equal(response.status, 201, await response.text())
    for (const topic of topics) stored[topic] = tick
  }
  await report([...COURIERS, 'courier:leaving'], 0)

  const link = await startSlowLink(t, port)
  const page = await openPage(t, {context: {ignoreHTTPSErrors: true}})
  await page.evaluate(`(async () => {
    window.ticks = {}
    const draw = (topic, {tick}) => (ticks[topic] = tick)
    const erase = (topic) => delete ticks[topic]
    ${substitute(code, {7375: link.port})}
  })()`)
  const shown = () => page.evaluate('ticks')
  await untilEqual('the first positions', shown, stored)

  let ageTicks = 0
  for (let tick = 1; tick <= TICKS; tick++) {
    const pace = pause(TICK.ms)
    link.allow(TICK.linkBytes)
    await report(COURIERS.filter((_, n) => n % TICK.turns === tick % TICK.turns), tick)
    if (tick === TICKS / 2) {
      await node.delete('courier:leaving')
      delete stored['courier:leaving']
    }

    const oldest = await page.evaluate((topics) => Math.min(...topics.map((topic) => window.ticks[topic])), COURIERS)
    ageTicks = Math.max(ageTicks, tick - oldest)
    await pace
  }
  t.diagnostic(`the oldest position on the map was ${ageTicks} ticks old`)
  assert.ok(ageTicks <= AGE_TICKS_MAX, `a position was ${ageTicks} ticks old`)

  link.allow(Infinity)
  await untilEqual('the last positions', shown, stored)
}
