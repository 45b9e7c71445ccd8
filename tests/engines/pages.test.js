// The pages of the documentation as pasted, and the console.
import {once} from 'node:events'
import {createServer} from 'node:net'
import {dirname, resolve} from 'node:path'

import {Broker, REPL_BINARY} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {until, untilEqual} from '../browser/support/until.js'
import {Workspace} from '../guides/support/workspace.js'
import {publishBursts} from './support/bursts.js'
import {testInEachEngine} from './support/engines.js'
import {QUIET_NODE} from './support/reader.js'
import {startSite} from './support/site.js'

testInEachEngine("the README's page survives a restart of the broker, and repeats nothing", async (t, browser) => {
  const {serve} = Document.of('README.md').codeBlocks('A live page', 'sh', 'serve', 'publish')
  const node = await Broker.start(t, '--auto-create')
  const site = await startSite(t, {'/': substitute(/<pre>.*<\/script>/s.exec(serve)[0], {7375: node.port})})
  const tab = await browser.open(site)
  await node.publish('hello', {value: 'before'})
  await waitForTexts(tab, 'pre', ['before\n'])

  await node.stop()
  await failReconnections(node.port)
  await node.run()
  await node.publish('hello', {value: 'after'})
  await waitForTexts(tab, 'pre', ['before\nafter\n'])
})

testInEachEngine('the page of the guide to sessions survives a restart of the broker', async (t, browser) => {
  const {start} = Document.of('docs/sessions.md').codeBlocks('Try it', 'sh', 'start', 'publish')
  const node = await Broker.start(t, '--auto-create')
  const site = await startSite(t, {'/': substitute(/<pre>.*<\/script>/s.exec(start)[0], {7375: node.port})})
  const tab = await browser.open(site)
  await node.publish('news:ada', {value: 'before'})
  await waitForTexts(tab, 'pre', ['before'])

  await node.stop()
  await failReconnections(node.port)
  await node.run()
  await node.publish('news:ada', {value: 'after'})
  await waitForTexts(tab, 'pre', ['beforeafter'])
})

testInEachEngine('the first application shows cases live, also after a restart of the broker', async (t, browser) => {
  const {url, startBroker} = await createFirstApplication(t)
  const broker = await startBroker()
  const tab = await browser.open(url)
  await tab.evaluate(() => fetch('/sign-in', {method: 'POST', body: new URLSearchParams({name: 'ada'})}).then(({ok}) => ok))
  const ada = await browser.open(url)
  const add = (title) => tab.evaluate((title) => fetch('/cases', {method: 'POST', body: new URLSearchParams({title})}).then(({ok}) => ok), title)
  await waitForTexts(ada, '[role=status], #online', ['live', 'ada'])

  await add('Printer')
  await waitForTexts(ada, 'li', ['Printer Close'])
  await ada.evaluate(() => document.querySelector('li button').click())
  await waitForTexts(ada, '[role=alert], li', ['ada closed "Printer"', 'Printer (closed)'])

  await broker.close()
  await waitForTexts(ada, '[role=status]', ['offline'])
  await add('No broker')
  await startBroker()
  await waitForTexts(ada, 'li', ['Printer (closed)', 'No broker Close'])
}, process.env.NO_PACKAGES)

testInEachEngine("the console's live view shows the last message of each burst", async (t, browser) => {
  const node = await Broker.start(t, ...QUIET_NODE)
  await node.create('news')
  const tab = await browser.open(`${node.url}/console#/topics/news`)
  await until('the live view', () => tab.evaluate(() => document.querySelector('.tail')?.dataset.empty === 'No messages are retained.'))
  // A busy page gets several chunks at once.
  await tab.evaluate(() => {
    setInterval(() => {
      for (const end = Date.now() + 30; Date.now() < end; );
    }, 40)
  })

  // The newest message is the first row.
  const publish = (value) => node.publish('news', {value})
  await publishBursts(t, publish, (values) => waitForTexts(tab, '.tail li:first-child summary code', [`${values.at(-1)}`]))
})

function waitForTexts(tab, selector, texts) {
  const read = (selector) => [...document.querySelectorAll(selector)].map(({textContent}) => textContent)
  return untilEqual(selector, () => tab.evaluate(read, selector), texts)
}

/** Resets the connections to a port for as long as a browser needs to report one failed attempt, and make another. */
async function failReconnections(port) {
  // A browser repeats a request at once after a reset, so attempts are told apart by the second in which they arrive.
  const seconds = new Set()
  const server = createServer((socket) => {
    seconds.add(Math.floor(performance.now() / 1_000))
    socket.resetAndDestroy()
  })
  await once(server.listen(port, '127.0.0.1'), 'listening')
  await until('failed reconnections', () => seconds.size >= 3).finally(() => once(server.close(), 'close'))
}

/** Follows the guide, and starts its backend. */
async function createFirstApplication(t) {
  const guide = Document.of('docs/first-application.md')
  const files = {
    ...guide.codeBlocks('Create the project', 'sh', 'project'),
    ...guide.codeBlocks('Name the topics', 'sh', 'topics', 'settings'),
    ...guide.codeBlocks('Write the backend', 'sh', 'backend'),
    ...guide.codeBlocks('Write the page', 'sh', 'page'),
  }
  const {broker, backend} = guide.codeBlocks('Run it', 'sh', 'broker', 'backend')

  const workspace = await Workspace.create(t)
  workspace.rename({'/path/to/repl/target/debug': dirname(resolve(REPL_BINARY))})
  await workspace.runInTerminal(Object.values(files).join('')).waitForSuccess()
  await workspace.runInTerminal(`cd desk\n${backend}`).waitForOutput(workspace.pageUrl)
  return {url: workspace.pageUrl, startBroker: () => workspace.startBroker(`cd desk\n${broker}`)}
}
