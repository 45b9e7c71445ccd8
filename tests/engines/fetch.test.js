// Pages that read their stream with `fetch`, and so depend on the node's early heartbeats in WebKit.
import assert from 'node:assert/strict'

import {Broker, freePorts} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {configurationOf, PROXIES, skipWithout, startProxy} from '../browser/support/proxy.js'
import {startTlsNode, writeCertificate} from '../browser/support/tls.js'
import {untilEqual} from '../browser/support/until.js'
import {Workspace} from '../guides/support/workspace.js'
import {publishBursts} from './support/bursts.js'
import {testInEachEngine} from './support/engines.js'
import {openReader, QUIET_NODE, startReaderSite} from './support/reader.js'

const GUIDE = Document.of('docs/html.md')

/** How each library's page of the guide gets a number. */
const LIBRARIES = {
  'htmx 4': {topic: 'html:htmx4', file: 'htmx4.html', message: (number) => ({value: `<li>${number}</li>`})},
  Datastar: {
    topic: 'html:datastar',
    file: 'datastar.html',
    message: (number) => ({type: 'datastar-merge-fragments', value: `fragments <ul id="news"><li>${number}</li></ul>`}),
  },
}

/** The way from the page to the node, and how long the page needs for each update. */
const CASES = {
  'a quick page': {busyMs: 30},
  'a slow page': {busyMs: 150},
  'HTTP/2': {busyMs: 150, hasTls: true},
  gzip: {busyMs: 150, compress: true},
  nginx: {busyMs: 150, hasProxy: true},
}

for (const [library, {topic, file, message}] of Object.entries(LIBRARIES)) {
  testInEachEngine(`the page of ${library} shows the last update of each burst`, async (t, browser, engine) => {
    const {install, serve} = GUIDE.codeBlocks('Set up', 'sh', 'install', 'serve')
    const {write} = GUIDE.codeBlocks(library, 'sh', 'write', 'publish')
    const workspace = await Workspace.create(t)
    await workspace.runInTerminal(install.slice(install.indexOf('npm install'))).waitForSuccess()
    const site = await workspace.serve(serve)

    await testCases(t, engine, async (t, node, url, {busyMs, compress}) => {
      const query = compress ? 'format=text&compress=gzip' : 'format=text'
      await workspace.runInTerminal(write.replace('http://127.0.0.1:7375', url).replace('format=text', query)).waitForSuccess()
      const publish = (number) => node.publish(topic, message(number))
      await publish(0)

      // The query keeps the browser from using the page of the previous case.
      const tab = await browser.open(`${site}/${file}?${node.port}`)
      const lastItem = () => tab.evaluate(() => document.querySelector('li:last-child')?.textContent)
      await untilEqual('the first update', lastItem, '0')
      await tab.evaluate(slowDown, busyMs)

      await publishBursts(t, publish, (values) => untilEqual('the last update', lastItem, `${values.at(-1)}`))
      await tab.close()
    })
  }, process.env.NO_PACKAGES)
}

testInEachEngine("a client with the application's `fetch` streams, and gets the last message of each burst", async (t, browser, engine) => {
  const site = await startReaderSite(t)
  await testCases(t, engine, async (t, node, url, {busyMs, compress}) => {
    const reader = await openReader(browser, site, {url, hasOwnFetch: true, busyMs, compress})
    await publishBursts(t, (value) => node.publish('news', {value}), reader.waitForValues)
    assert.equal((await reader.seen('states')).at(-1), 'live')
    await reader.tab.close()
  })
})

/** Starts a node for each case. Only WebKit needs more than the first. */
async function testCases(t, engine, run) {
  for (const [name, options] of Object.entries(CASES).slice(0, engine === 'WebKit' ? undefined : 1)) {
    await t.test(`with ${name}`, {skip: options.hasProxy && skipWithout('nginx')}, async (t) => {
      const node = await (options.hasTls ? startTlsNode(t, writeCertificate(t), ...QUIET_NODE) : Broker.start(t, ...QUIET_NODE))
      await run(t, node, options.hasProxy ? await startNginx(t, node) : node.url, options)
    })
  }
}

async function startNginx(t, {port}) {
  const listen = await freePorts()
  const ports = {7375: port, 7385: port, 7395: port, [PROXIES.nginx.port]: listen}
  return startProxy(t, 'nginx', PROXIES.nginx.wrap(substitute(configurationOf('nginx'), ports)), listen)
}

/** Runs in the page, and blocks it after each update. */
function slowDown(busyMs) {
  let shown
  new MutationObserver(() => {
    const last = document.querySelector('li:last-child')?.textContent
    if (last === shown) return
    shown = last
    for (const end = Date.now() + busyMs; Date.now() < end; );
  }).observe(document, {childList: true, characterData: true, subtree: true})
}
