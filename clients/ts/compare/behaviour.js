// Measures the client and a bare EventSource in a page of Chromium: memory, CPU time per message, and what is lost when
// the network is down for a second or the server is killed.
import {once} from 'node:events'
import {createServer} from 'node:http'

import {build} from 'esbuild'
import {chromium} from 'playwright-core'

import {Balancer} from '../../../tests/browser/support/balancer.js'
import {Broker} from '../../../tests/browser/support/broker.js'

const MESSAGES = 100_000
const MISSED = 50
const BATCH_MAX = 1_000
const ROUNDS = Number(process.env.ROUNDS ?? 3)

const cleanups = []
const t = {after: (cleanup) => cleanups.unshift(cleanup)}

/** For each client: its exports for the page, and a script that calls `onValue` with each value. */
const CLIENTS = {
  '@repl-broker/client': {
    bundle: `export {createClient} from '../dist/index.js'`,
    script: `client.createClient({url}).subscribe('news', ({value}) => onValue(value), {from}).ready.then(onReady)`,
  },
  'bare EventSource': {
    bundle: '',
    script: `const source = new EventSource(url + '/sse?topic=news&after=' + from)
      source.onmessage = ({data}) => onValue(JSON.parse(data).value)
      source.addEventListener('repl.ready', onReady)`,
  },
}

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--no-sandbox'],
})
t.after(() => browser.close())
const site = createServer((_, response) =>
  response.writeHead(200, {'Content-Type': 'text/html'}).end('<!doctype html>'),
)
site.listen(0, '127.0.0.1')
await once(site, 'listening')
t.after(() => site.close())

/** Bundles a client as for a page. */
async function bundle(contents) {
  const resolveDir = new URL('.', import.meta.url).pathname
  const options = {bundle: true, minify: true, format: 'iife', globalName: 'client', platform: 'browser', write: false}
  const {outputFiles} = await build({...options, stdin: {contents, resolveDir}})
  return outputFiles[0].text
}

class Tab {
  #page
  #session

  static async open(script) {
    const tab = new Tab()
    tab.#page = await browser.newPage()
    await tab.#page.goto(`http://localhost:${site.address().port}/`)
    tab.#session = await tab.#page.context().newCDPSession(tab.#page)
    await tab.#session.send('Performance.enable')
    await tab.subscribe('onReady()')
    tab.baselineHeap = await tab.heap()
    await tab.#page.addScriptTag({content: script})
    return tab
  }

  subscribe(script, url, from) {
    const run = ({script, url, from}) =>
      new Promise((onReady) => {
        window.values = []
        const {values} = window
        new Function('url', 'from', 'onValue', 'onReady', script)(url, from, (value) => values.push(value), onReady)
      })
    return this.#page.evaluate(run, {script, url, from})
  }

  /** Waits for this many values. */
  waitForValues(count) {
    return this.#page.waitForFunction((count) => window.values.length >= count, count, {timeout: 120_000})
  }

  values(prefix) {
    return this.#page.evaluate((prefix) => window.values.filter((value) => value.startsWith(prefix)), prefix)
  }

  async #metric(wanted) {
    const {metrics} = await this.#session.send('Performance.getMetrics')
    return metrics.find(({name}) => name === wanted).value
  }

  /** Seconds of CPU time of its main thread. */
  busy() {
    return this.#metric('TaskDuration')
  }

  /** Bytes on its JavaScript heap. */
  async heap() {
    await this.#session.send('HeapProfiler.collectGarbage')
    return this.#metric('JSHeapUsedSize')
  }

  close() {
    return this.#page.close()
  }
}

async function seconds(what) {
  const from = performance.now()
  await what()
  return (performance.now() - from) / 1_000
}

/** Publishes values in batches of the largest size. */
async function publish(server, values) {
  for (let at = 0; at < values.length; at += BATCH_MAX) {
    const lines = values.slice(at, at + BATCH_MAX).map((value) => JSON.stringify({value}))
    const headers = {'Content-Type': 'application/x-ndjson'}
    const response = await fetch(`${server.url}/topics/news`, {method: 'POST', body: lines.join('\n'), headers})
    if (!response.ok) throw new Error(`${response.url}: ${response.status} ${await response.text()}`)
  }
}

/** Publishes until a message arrives, and so the client has reconnected. */
async function waitForReconnect(server, tab, name) {
  for (let n = 0; (await tab.values(name)).length === 0; n++) {
    await publish(server, [`${name} ${n}`])
    await new Promise((resolve) => setTimeout(resolve, 10))
  }
}

async function measure({bundle: contents, script}) {
  const server = await Broker.start(t)
  await server.create('news', {maxMessages: 1_000_000, maxBytes: 1_000_000_000})
  const balancer = await Balancer.start(t, [server])
  const tab = await Tab.open(await bundle(contents))
  await tab.subscribe(script, balancer.url, 'now')
  const heap = (await tab.heap()) - tab.baselineHeap

  const busy = await tab.busy()
  const live = await seconds(async () => {
    await publish(
      server,
      Array.from({length: MESSAGES}, (_, n) => `message ${n}`),
    )
    await tab.waitForValues(MESSAGES)
  })
  const cost = ((await tab.busy()) - busy) / MESSAGES
  const results = [`${(heap / 1024).toFixed(0)} KiB`, `${(cost * 1e6).toFixed(1)} µs a message`, `live ${rate(live)}`]
  const other = await Tab.open(await bundle(contents))
  const replay = await seconds(async () => {
    await other.subscribe(script, balancer.url, 'earliest')
    await other.waitForValues(MESSAGES)
  })
  results.push(`replay ${rate(replay)}`)
  await other.close()

  const lost = async (name) => {
    const missed = await tab.values(name)
    return `${MISSED - new Set(missed).size} of ${MISSED} lost, ${missed.length - new Set(missed).size} repeated`
  }
  for (const [what, meanwhile] of Object.entries({
    'network down': () => new Promise((resolve) => setTimeout(resolve, 1_000)),
    'server killed': () => server.kill().then(() => server.run()),
  })) {
    balancer.goOffline()
    await publish(
      server,
      Array.from({length: MISSED}, (_, n) => `${what} ${n}`),
    )
    await meanwhile()
    balancer.goOnline()
    const ms = 1_000 * (await seconds(() => waitForReconnect(server, tab, `after ${what}`)))
    results.push(`${what}: back after ${Math.round(ms)} ms, ${await lost(what)}`)
  }
  await tab.close()
  return results.join('; ')
}

const rate = (seconds) => `${Math.round(MESSAGES / seconds / 1_000)} k/s`

const wanted = process.argv.slice(2)
for (const [name, client] of Object.entries(CLIENTS)) {
  if (wanted.length > 0 && !wanted.includes(name)) continue
  for (let round = 0; round < ROUNDS; round++) console.log(`${name}: ${await measure(client)}`)
}
for (const cleanup of cleanups) await cleanup()
process.exit()
