import assert from 'node:assert/strict'
import test from 'node:test'
import {isDeepStrictEqual} from 'node:util'

import {Balancer} from '../browser/support/balancer.js'
import {startCluster} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {browse, skip as noBrowser} from '../browser/support/page.js'
import {until} from '../browser/support/until.js'
import {badGateway, injectFaults, networkError, truncation} from './support/faults.js'
import {LINK_CLIENT, PYTHON_CLIENT} from './support/packages.js'
import {Provider} from './support/provider.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_PACKAGES, NO_SDKS, SDKS_VENV} = process.env

const GUIDE = Document.of('docs/answers.md')
const {policy} = GUIDE.codeBlocks('Set a policy', 'sh', 'policy')
const CHAT = GUIDE.codeBlocks("The AI SDK's `useChat`", 'sh', 'install', 'server', 'page', 'serve')
const WRITERS = {
  ...GUIDE.codeBlocks('Write from a shell', 'sh', 'openai'),
  ...GUIDE.codeBlocks('Write from Python', 'sh', 'anthropic'),
}
// agents.test.js runs these.
GUIDE.codeBlocks('Agent frameworks', 'sh', 'server', 'clients')
const READERS = GUIDE.codeBlocks('Read with the SDKs of OpenAI and Anthropic', 'sh', 'install', 'javascript', 'python')

/** More events than a topic keeps by default. */
const LONG_ANSWER_WORDS = 1100

/** The longest time that `resumingFetch` waits before a retry. */
const BACKOFF_MS_MAX = 5000

test('every block of the guide to answers is run', () => assert.deepEqual(GUIDE.unusedBlocks(), []))

test("the AI SDK's useChat", {skip: noBrowser || NO_PACKAGES, timeout}, async (t) => {
  const {workspace, nodes, provider, run} = await setUp(t)
  await run(CHAT.install + LINK_CLIENT + CHAT.server + CHAT.page).waitForSuccess()
  const serve = async () => {
    const terminal = run(CHAT.serve)
    await terminal.waitForOutput(workspace.pageUrl)
    return terminal
  }
  const server = await serve()
  const network = await Balancer.start(t, [new URL(workspace.pageUrl)])
  const page = await browse(t, network.url)
  await page.clock.install()

  const shows = async (text, status) => {
    const look = () => page.locator('.assistant, [role=status]').allTextContents()
    await until('the answer', async () => isDeepStrictEqual(await look(), [text, status])).catch(async () => {
      t.diagnostic(server.output)
      assert.deepEqual(await look(), [text, status])
    })
  }
  /** Starts a new chat, and waits until its page shows the first words. */
  const ask = async () => {
    await page.evaluate(() => sessionStorage.clear())
    await page.reload()
    await page.getByLabel('Question').fill('Tell a story')
    await page.getByRole('button', {name: 'Ask'}).click()
    const answer = await provider.nextAnswer()
    answer.say(20)
    await shows(answer.text, 'streaming')
    return answer
  }

  await t.test('shows the whole answer across a killed node and a reload', async () => {
    const answer = await ask()
    answer.say(20)
    const killed = await nodeWithStreams(nodes)
    await killed.kill()
    answer.say(20)
    await shows(answer.text, 'streaming')
    await page.reload()
    await shows(answer.text, 'streaming')
    answer.say(20)
    answer.finish()
    await shows(answer.text, 'ready')
    await killed.run()
  })

  await t.test('keeps its text and continues after a lost network, a 502 and a truncated response', async () => {
    const answer = await ask()
    const {calls} = provider
    const shown = await page.locator('.assistant').evaluateHandle((paragraph) => {
      const texts = [paragraph.textContent]
      const record = () => texts.push(document.querySelector('.assistant')?.textContent ?? '')
      new MutationObserver(record).observe(document.body, {subtree: true, childList: true, characterData: true})
      return texts
    })

    const failedRetry = page.waitForEvent('requestfailed', (request) => request.method() === 'GET')
    network.goOffline()
    await failedRetry
    answer.say(60)
    answer.finish()
    await injectFaults(page, '**/answers/*', (route) => {
      network.goOnline()
      return truncation(route)
    }, badGateway)
    await shows(answer.text, 'ready')

    const texts = await shown.jsonValue()
    assert.ok(texts.slice(1).every((text, n) => text.startsWith(texts[n])), 'the text only grows')
    assert.equal(provider.calls, calls)
  })

  await t.test('replaces a silent connection', async () => {
    const answer = await ask()
    const reconnect = page.waitForRequest('**/answers/*')
    await page.clock.fastForward(15_000)
    await reconnect
    answer.say(5)
    answer.finish()
    await shows(answer.text, 'ready')
  })

  await t.test('reports an error when its route rejects a reconnect', async () => {
    const answer = await ask()
    await injectFaults(page, '**/answers/*', (route) => route.fulfill({status: 403}))
    network.goOffline()
    network.goOnline()
    await shows(answer.text, 'error')
    answer.finish()
  })

  await t.test('stops the model despite a network error, and says so also after a reload', async () => {
    const answer = await ask()
    await injectFaults(page, '**/stop', networkError)
    const stopped = `${answer.text}(stopped)`
    await page.getByRole('button', {name: 'Stop'}).click()
    await shows(stopped, 'ready')
    await until('the abort of the model', () => answer.isClosed)
    await page.reload()
    await shows(stopped, 'ready')
  })

  await t.test("reports an error when the provider's connection breaks, and doesn't ask again", async () => {
    const answer = await ask()
    const {calls} = provider
    const fetches = await recordFetches(page)

    answer.cut()
    await shows(answer.text, 'error')
    await page.clock.runFor(BACKOFF_MS_MAX)

    assert.deepEqual(await fetches.jsonValue(), [])
    assert.equal(provider.calls, calls)
  })

  await t.test('shows a new answer after Retry and after an edit, also after a reload', async () => {
    const first = await ask()
    first.cut()
    page.once('dialog', (dialog) => dialog.accept('Tell another'))
    for (const [name, words] of [['Retry', 3], ['Edit', 5]]) {
      await page.getByRole('button', {name}).click()
      const answer = await provider.nextAnswer()
      answer.say(words)
      answer.finish()
      await shows(answer.text, 'ready')
      await page.reload()
      await shows(answer.text, 'ready')
    }
    assert.deepEqual(await page.locator('.user').allTextContents(), ['Tell another'])
  })

  await t.test('pays after Approve, but not after Deny, and continues the same answer', async () => {
    for (const [name, result] of [['Approve', /^Paid\.$/], ['Deny', /denied/]]) {
      const first = await ask()
      first.callTool('pay', {euros: 5})
      await page.getByRole('button', {name}).click()
      const second = await provider.nextAnswer()
      assert.match(second.request.messages.at(-1).content, result)
      second.say(3)
      second.finish()
      await shows(first.text + second.text, 'ready')
    }
  })

  await t.test('repeats a question that was lost, and calls the model once if a question arrives twice', async () => {
    await injectFaults(page, '**/answers/*', networkError)
    const answer = await ask()
    const {calls} = provider
    const repeatQuestion = () => page.evaluate(async () => {
      const {id, snapshot} = JSON.parse(sessionStorage['repl.run:/answers'])
      const response = await fetch(`/answers/${id}`, {method: 'POST', body: snapshot})
      return response.status
    })

    assert.equal(await repeatQuestion(), 200)
    answer.say(5)
    answer.finish()
    await shows(answer.text, 'ready')
    assert.equal(await repeatQuestion(), 200)
    assert.equal(provider.calls, calls)
  })

  await t.test('reports an error when the writer has died, also after a reload', async () => {
    const answer = await ask()
    await server.close()
    await serve()
    await shows(answer.text, 'streaming')
    const id = await page.evaluate(() => JSON.parse(sessionStorage['repl.run:/answers']).id)
    await run(`repl topic set answers:demo%3A${id} --end-after 1s`).waitForSuccess()
    await shows(answer.text, 'error')
    await page.reload()
    await shows(answer.text, 'error')
  })
})

test('the SDKs of OpenAI and Anthropic', {skip: NO_PACKAGES || NO_SDKS, timeout}, async (t) => {
  const {workspace, nodes, provider, run, ports} = await setUp(t)
  await run(READERS.install + LINK_CLIENT + READERS.javascript + READERS.python).waitForSuccess()
  /** Starts a writer, and waits until both readers show its first words. */
  const write = async (name, words) => {
    const writer = run(WRITERS[name])
    const answer = await provider.nextAnswer()
    answer.say(words)
    const javascript = run(`node read.mjs ${name}`)
    await javascript.waitForOutput(answer.text)
    const python = run(`python3 read.py ${name}`)
    await python.waitForOutput(answer.text)
    return {writer, answer, readers: {javascript, python}}
  }

  await t.test('read whole answers across a killed node, or raise an error in Python', async () => {
    const answers = [await write('openai', LONG_ANSWER_WORDS), await write('anthropic', 20)]
    for (const {answer} of answers) answer.say(10)
    await nodes[0].kill()
    for (const {writer, answer, readers} of answers) {
      answer.say(10)
      answer.finish()
      await writer.waitForSuccess()
      await readers.javascript.waitForSuccess()
      assert.equal(readers.javascript.output, answer.text)
      await assert.rejects(readers.python.waitForSuccess(), /RemoteProtocolError|ReadError|APIConnectionError/)
    }
    await nodes[0].run()
    for (const [n, name] of ['openai', 'anthropic'].entries()) {
      const reader = run(`python3 read.py ${name}`)
      await reader.waitForSuccess()
      assert.equal(reader.output, answers[n].answer.text)
    }
  })

  await t.test('raise an error when the writer fails or dies', async () => {
    workspace.rename({...ports, 'answers:': 'answers:cut-'})
    await run(READERS.javascript + READERS.python).waitForSuccess()
    const [failed, dead] = [await write('openai', 5), await write('anthropic', 5)]
    failed.answer.cut()
    await dead.writer.close()
    await run('repl topic set answers:anthropic --end-after 1s').waitForSuccess()
    for (const {readers} of [failed, dead]) {
      for (const reader of Object.values(readers)) await assert.rejects(reader.waitForSuccess(), /topic-incomplete|APIError/)
    }
  })
})

/** Starts three nodes with the guide's policy, and a provider. */
async function setUp(t) {
  const workspace = await Workspace.create(t)
  const nodes = await startCluster(t)
  const provider = await Provider.start(t)
  const ports = {7375: nodes[0].port, 7385: nodes[1].port, 7395: nodes[2].port}
  // On a busy machine, a writer that waits for the test must not count as dead.
  workspace.rename({...ports, 'end-after 2m': 'end-after 30m'})
  const python = `PATH="${SDKS_VENV}/bin:$PATH" PYTHONPATH='${PYTHON_CLIENT}'`
  const exports = `${provider.exports}export REPL_SERVER=${nodes[0].url} ${python}\n`
  const run = (commands) => workspace.runInTerminal(exports + commands)
  await run(policy).waitForSuccess()
  return {workspace, nodes, provider, run, ports}
}

/** Records the URLs that the page fetches from now on. Unlike `request` events, the list never lags behind the page. */
function recordFetches(page) {
  return page.evaluateHandle(() => {
    const urls = []
    const {fetch} = window
    window.fetch = (url, init) => {
      urls.push(url)
      return fetch(url, init)
    }
    return urls
  })
}

function nodeWithStreams(nodes) {
  return until('a node with a stream', async () => {
    for (const node of nodes) if ((await node.get('/streams')).streams.length > 0) return node
  })
}
