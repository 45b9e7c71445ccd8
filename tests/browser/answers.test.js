import assert from 'node:assert/strict'
import {once} from 'node:events'
import test from 'node:test'

import {Answers} from '../../examples/answers/server/answers.js'
import {createApp} from '../../examples/answers/server/app.js'
import {answer} from '../../examples/answers/server/model.js'
import {assertAccessible} from './support/axe.js'
import {Broker, leaderOf, startCluster} from './support/broker.js'
import {saveScreenshot} from './support/screenshot.js'
import {browse, hold, skip} from './support/page.js'
import {until} from './support/until.js'

const QUESTION = 'What happens to this answer if a server dies?'

/** Starts the example's server with a model, and returns it with its address. */
async function serve(t, nodes, model) {
  const answers = new Answers(nodes.map(({url}) => url), model)
  await answers.prepare()
  const server = createApp(answers)
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    answers.close()
    server.closeAllConnections()
    server.close()
  })
  return {server, url: `http://localhost:${server.address().port}/?utm_source=mail`}
}

async function ask(page, question) {
  await page.getByLabel('Question').fill(question)
  await page.getByLabel('Question').press('Enter')
}

async function openTab(page) {
  const tab = await page.context().newPage()
  await tab.goto(page.url())
  return tab
}

/** Waits until the page says this about the answer, and returns the text. */
async function read(page, state) {
  await page.locator('#state', {hasText: state}).waitFor()
  assert.equal(await page.textContent('#question'), QUESTION)
  return page.textContent('#text')
}

test('a streamed LLM answer survives a reload, a killed node and a cut connection, and a new tab shows it', {skip}, async (t) => {
  const nodes = await startCluster(t)
  let written = ''
  // The model waits for these, so that they happen while it writes.
  const happened = {}
  const waits = {40: 'the reload', 80: 'the death of a node'}
  const {server, url} = await serve(t, nodes, async function* (question) {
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

  await until('more of the answer', async () => (await page.textContent('#text')).length > 300)
  await saveScreenshot(page, 'answers')
  await (await leaderOf(nodes)).kill()
  server.closeAllConnections()
  happened['the death of a node'] = true

  assert.equal(await read(page, 'Complete'), written)
  assert.equal(await read(await openTab(page), 'Complete'), written)
})

test('a double click starts one run, and Stop aborts the model, also after a reload and from another tab', {skip}, async (t) => {
  const signals = []
  const {url} = await serve(t, [await Broker.start(t)], async function* (_, signal) {
    yield `Run ${signals.push(signal)}`
    await once(signal, 'abort')
  })
  const page = await browse(t, url)
  const stop = async (tab, run) => {
    await tab.getByText(`Run ${run}`).waitFor()
    await tab.getByRole('button', {name: 'Stop'}).click()
    for (const each of [tab, page]) assert.equal(await read(each, 'Stopped'), `Run ${run}`)
    await until('the model to be aborted', () => signals[run - 1].aborted)
    assert.equal(signals.length, run)
  }

  const release = await hold(page, '**/answers/*')
  await page.getByLabel('Question').fill(QUESTION)
  await page.getByRole('button', {name: 'Ask'}).dblclick()
  await page.getByLabel('Question').press('Enter')
  release()
  await stop(page, 1)
  assert.equal(await page.getByLabel('Question').inputValue(), '')

  await ask(page, QUESTION)
  await page.getByText('Run 2').waitFor()
  await page.reload()
  await stop(page, 2)

  await ask(page, QUESTION)
  await page.getByText('Run 3').waitFor()
  await stop(await openTab(page), 3)
})

test('an answer that fails says so, on a phone too, and markup in it stays text', {skip}, async (t) => {
  const node = await Broker.start(t)
  const text = '<b>bold</b> '.repeat(500)
  const {url} = await serve(t, [node], async function* () {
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
})

test('a question that is rejected stays in its field, and one that meets an outage is sent later', {skip}, async (t) => {
  const {url} = await serve(t, [await Broker.start(t)], async function* () {
    yield 'Yes'
  })
  const page = await browse(t, url)
  await page.route('**/answers/*', (route) => route.fulfill({status: 500}), {times: 1})
  await ask(page, QUESTION)
  await read(page, 'The question could not be sent.')
  assert.equal(await page.getByLabel('Question').inputValue(), QUESTION)

  await page.context().setOffline(true)
  await page.getByRole('button', {name: 'Ask'}).click()
  await read(page, 'Waiting for the server')
  assert.equal(await page.getByLabel('Question').inputValue(), QUESTION)
  await page.context().setOffline(false)
  assert.equal(await read(page, 'Complete'), 'Yes')
})

test('an answer whose writer has fallen silent says so, and so does one that is deleted', {skip}, async (t) => {
  const node = await Broker.start(t)
  const signals = []
  const woken = Promise.withResolvers()
  const {url} = await serve(t, [node], async function* (_, signal) {
    signals.push(signal)
    yield 'The start'
    await woken.promise
  })
  const page = await browse(t, url)
  /** Starts an answer, and returns its topic. */
  const start = async () => {
    const [request] = await Promise.all([page.waitForRequest('**/answers/*'), ask(page, QUESTION)])
    await page.locator('#text', {hasText: 'The start'}).waitFor()
    return `answers:demo%3A${request.url().split('/').at(-1)}`
  }

  const path = `/topics/${encodeURIComponent(await start())}`
  assert.equal((await node.get(path)).endAfterSeconds, 120)
  await node.send('PATCH', path, {endAfterSeconds: 1})
  assert.equal(await read(page, 'The server stopped writing.'), 'The start')

  await node.delete(await start())
  await read(page, 'This answer is lost.')

  // Otherwise they would keep retrying after the node has gone.
  woken.resolve()
  await until('the runs to end', () => signals.every(({aborted}) => aborted))
})
