import assert from 'node:assert/strict'
import {once} from 'node:events'
import test from 'node:test'

import {Answers} from '../../examples/answers/server/answers.js'
import {createApp} from '../../examples/answers/server/app.js'
import {answer} from '../../examples/answers/server/model.js'
import {assertAccessible} from './support/axe.js'
import {Broker, startCluster} from './support/broker.js'
import {saveScreenshot} from './support/screenshot.js'
import {browse, hold, skip} from './support/page.js'
import {until} from './support/until.js'

const QUESTION = 'What happens to this answer if a server dies?'

/** Starts the example's server with a model, and returns its address. */
async function serve(t, nodes, model) {
  const brokers = nodes.map(({url}) => url)
  const answers = new Answers(brokers, model)
  await answers.prepare()
  const server = createApp(answers, brokers)
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    answers.close()
    server.closeAllConnections()
    server.close()
  })
  return `http://localhost:${server.address().port}/`
}

async function ask(page, question) {
  await page.fill('[name=question]', question)
  await page.press('[name=question]', 'Enter')
}

/** Waits until the page says this about the answer, and returns the text. */
async function read(page, state) {
  await page.locator('#state', {hasText: state}).waitFor()
  assert.equal(await page.textContent('#question'), QUESTION)
  return page.textContent('#text')
}

test('a streamed LLM answer survives a reload, a killed node and a late subscriber', {skip}, async (t) => {
  const nodes = await startCluster(t)
  let written = ''
  // The model waits for these, so that they happen while it writes.
  const happened = {}
  const waits = {40: 'the reload', 80: 'the death of a node'}
  const url = await serve(t, nodes, async function* (question) {
    let count = 0
    for await (const token of answer(question)) {
      const event = waits[count++]
      if (event) await until(event, () => happened[event])
      written += token
      yield token
    }
  })
  const page = await browse(t, url, {viewport: {width: 800, height: 520}})
  const isUpToDate = async () => written && (await page.textContent('#text')) === written
  await ask(page, QUESTION)
  await until('the start of the answer', isUpToDate)
  await page.reload()
  await until('the same after the reload', isUpToDate)
  happened['the reload'] = true

  const connected = await page.locator('#connection', {hasText: 'connected to'}).textContent()
  await nodes.find((node) => connected.endsWith(node.url)).kill()
  await until('the rest from another node', async () => {
    const now = await page.textContent('#connection')
    return now.startsWith('connected to') && now !== connected && isUpToDate()
  })
  await saveScreenshot(page, 'answers')
  happened['the death of a node'] = true

  assert.equal(await read(page, 'Complete'), written)
  const late = await browse(t, page.url())
  assert.equal(await read(late, 'Complete'), written)
})

test('an answer that fails says so, on a phone too, and markup in it stays text', {skip}, async (t) => {
  const node = await Broker.start(t)
  const text = '<b>bold</b> '.repeat(500)
  const url = await serve(t, [node], async function* () {
    yield* text.match(/.{1,6}/g)
    throw new Error('This model always fails.')
  })
  const page = await browse(t, url, {viewport: {width: 360, height: 740}})
  await ask(page, QUESTION)
  assert.equal(await read(page, 'The model failed.'), text)

  for (const colorScheme of ['light', 'dark']) {
    await page.emulateMedia({colorScheme})
    await assertAccessible(page, colorScheme)
  }
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth))

  await page.goto(`${url}#unknown`)
  await page.getByText('There is no such answer.').waitFor()
})

test('a question can be asked before the page knows the nodes', {skip}, async (t) => {
  const url = await serve(t, [await Broker.start(t)], async function* () {
    yield 'Yes'
  })
  const page = await browse(t, 'about:blank')
  const release = await hold(page, '**/brokers')
  await page.goto(url)
  await ask(page, QUESTION)
  release()
  assert.equal(await read(page, 'Complete'), 'Yes')
})

test('an answer whose writer has fallen silent says so', {skip}, async (t) => {
  const node = await Broker.start(t)
  const url = await serve(t, [node], async function* () {
    yield 'The start'
    await new Promise(() => {})
  })
  const page = await browse(t, url)
  await ask(page, QUESTION)
  await page.locator('#text', {hasText: 'The start'}).waitFor()
  const path = `/topics/answers:${page.url().split('#')[1]}`
  assert.equal((await node.get(path)).endAfterSeconds, 120)
  const headers = {'Content-Type': 'application/json'}
  await fetch(node.url + path, {method: 'PATCH', headers, body: JSON.stringify({endAfterSeconds: 1})})
  assert.equal(await read(page, 'The server stopped writing.'), 'The start')
})
