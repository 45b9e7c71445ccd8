// Holds a conversation with four agent frameworks, directly and through the guide's recipes, and compares the two.
import assert from 'node:assert/strict'
import {once} from 'node:events'
import test from 'node:test'

import {leaderOf} from '../browser/support/broker.js'
import {skip as noBrowser} from '../browser/support/page.js'
import {until} from '../browser/support/until.js'
import {startAgents} from './support/agents.js'
import {Chat} from './support/chat.js'
import {TIMEOUT_MS as timeout} from './support/workspace.js'

const {NO_PACKAGES, NO_SDKS} = process.env

/** Each step lasts until the model's answer with that number has ended. The first word of a question selects tools. */
const CONVERSATION = [
  {question: 'Weather', answer: 2},
  {question: 'Pay', answer: 3, asksApproval: true},
  {action: ['approve', true], answer: 4},
  {question: 'City', answer: 6},
  {question: 'Pay', answer: 7, asksApproval: true},
  {action: ['approve', false], answer: 8},
  {question: 'Both', answer: 10},
  {question: 'Thanks', answer: 11},
  {action: ['regenerate'], answer: 12},
]

const OFFLINE_MS = 30_000

/** Faults of one page. Each strikes at every point of the conversation, unless it takes so long that it names some. */
const PAGE_FAULTS = [
  {name: 'cut connections', strike: cut},
  {name: 'reloads', strike: ({page}) => page.reload()},
  {name: 'remounts', points: ['after answer 3', 'within pay', 'within answer 6'], strike: ({page}) => page.evaluate(() => void window.remount())},
  {name: 'silent connections', points: ['after answer 3', 'within answer 6'], strike: ({network}) => network.fallSilent()},
  {name: '30 s offline', points: ['within pay'], strike: goOffline},
]

test('a conversation through repl', {skip: noBrowser || NO_PACKAGES || NO_SDKS, timeout}, async (t) => {
  const {frameworks, model, nodes, run} = await startAgents(t)
  const open = (t, {backends, path}) => Chat.open(t, model, backends[0], path)
  const firstBackends = [...new Set(frameworks.map(({backends}) => backends[0]))]

  /** Runs a test for all frameworks at once. */
  const testEach = (t, name, body) => t.test(name, {concurrency: true}, async (t) => {
    await Promise.all(frameworks.map((framework) => t.test(framework.name, (t) => body(t, framework))))
  })

  const expected = new Map()
  await testEach(t, 'has a direct counterpart, which calls each tool', async (t, framework) => {
    const record = await converse(await Chat.open(t, model, framework.direct, framework.directPath))
    assert.deepEqual(new Set(record.toolCalls), new Set(['askCity', 'pay', 'weather']))
    assert.equal(record.requests.length, CONVERSATION.at(-1).answer)
    expected.set(framework, record)
  })

  const compare = async (t, framework, strike, points) => {
    const chat = await open(t, framework)
    const struck = []
    let lastStrike = Promise.resolve()
    chat.onPoint = async (point) => {
      if (points && !points.includes(point)) return
      struck.push(point)
      await untilFirstWords(chat, point)
      // Tools that are called together reach their points at once, and Chromium can reject a reload during another.
      lastStrike = lastStrike.then(() => strike(chat, point))
      await lastStrike
    }
    assert.deepEqual(await converse(chat), expected.get(framework))
    if (points) assert.deepEqual(struck, points)
  }

  await t.test('is the same', {concurrency: true}, async (t) => {
    await Promise.all(PAGE_FAULTS.map(({name, strike, points}) =>
      testEach(t, `with ${name}`, (t, framework) => compare(t, framework, strike, points))))
  })

  let leader
  const killLeader = barrier(frameworks.length, async () => {
    await leader?.run()
    leader = await until('a leader', () => leaderOf(nodes))
    await leader.kill()
  })
  await testEach(t, 'is the same with killed leaders', (t, framework) =>
    compare(t, framework, killLeader, ['after answer 3', 'within answer 6']))
  await leader?.run()

  const stopBackends = barrier(frameworks.length, () => Promise.all(firstBackends.map((backend) => backend.beginGracefulStop())))
  await testEach(t, 'is the same if the backend of a run stops gracefully, while its reader is elsewhere', (t, framework) =>
    compare(t, framework, (chat) => stopBackends(moveReader(chat, framework)), ['within pay']))
  await Promise.all(firstBackends.map(({terminal}) => terminal.waitForExit()))
  await Promise.all(firstBackends.map((backend) => backend.run()))

  for (const point of ['before answer 1', 'within pay', 'within answer 2']) {
    await testEach(t, `stops ${point} without an error, stays stopped after a reload, and answers the next question`, async (t, framework) => {
      const chat = await open(t, framework)
      const response = await payUpTo(chat, point)
      const before = [chat.requests.length, chat.toolCalls.length, chat.posted.size]

      // Only the broker can tell the first backend of the stop.
      moveReader(chat, framework)
      await Promise.all([once(response, 'close'), chat.act('stop')])
      const isIdle = ({isBusy}) => !isBusy
      await chat.untilShown('', isIdle)
      await dropSavedEvents(chat)
      await Promise.all([chat.page.waitForEvent('response', (reply) => reply.url().includes('/answers/')), chat.page.reload()])
      await chat.untilShown(point === 'before answer 1' ? '' : 'begin 1.', isIdle)
      assert.deepEqual([chat.requests.length, chat.toolCalls.length, chat.posted.size], before)

      chat.onPoint = () => {}
      await chat.ask('Thanks')
      await chat.untilShown(`end ${before[0] + 1}.`, isIdle)
      assert.equal(chat.toolCalls.length, before[1])
      const isInterrupted = point === 'within pay' && framework.name === 'the AI SDK'
      if (isInterrupted) assert.match(JSON.stringify(chat.requests.at(-1)), /The tool may have run/)
    })
  }

  await testEach(t, "stops at the framework's own call", async (t, framework) => {
    const chat = await open(t, framework)
    const tool = await payUpTo(chat, 'within pay')
    const hasAbort = await chat.page.evaluate(() => 'abort' in window.driver)
    await Promise.all([once(tool, 'close'), chat.act(hasAbort ? 'abort' : 'stop')])
  })

  await t.test("stops the run that TanStack AI's reload() replaces", async (t) => {
    const chat = await open(t, frameworks.find(({name}) => name === 'TanStack AI'))
    const answer = await payUpTo(chat, 'within answer 1')
    await Promise.all([once(answer, 'close'), chat.act('regenerate')])
    await chat.untilShown('end 2.')
  })

  await testEach(t, 'pays once if two tabs approve, and continues in the second if the first is closed', async (t, framework) => {
    const chat = await open(t, framework)
    await chat.ask('Pay')
    await chat.untilShown('end 1.', asksApproval)
    const tab = await chat.openTab()
    await tab.untilShown('end 1.', asksApproval)

    const paying = pauseAt(chat, 'within pay')
    await Promise.all([chat.act('approve', true), tab.act('approve', true), paying])
    await chat.page.close()
    chat.proceed()
    await tab.untilShown('end 2.', ({isBusy}) => !isBusy)
    assert.deepEqual([chat.toolCalls, chat.requests.length], [['pay'], 2])
  })

  await testEach(t, 'answers a question that exceeds the storage, and restores no older chat', async (t, framework) => {
    const chat = await open(t, framework)
    await chat.ask('Hello')
    await chat.untilShown('end 1.', ({isBusy}) => !isBusy)
    await chat.page.evaluate(() => (sessionStorage.filler = 'x'.repeat(5 * 2 ** 20 - 50_000)))
    await chat.ask(`Look at ${'x'.repeat(100_000)}`)
    await chat.untilShown('end 2.', ({isBusy}) => !isBusy)
    await chat.ask('Thanks')
    await chat.untilShown('end 3.', ({isBusy}) => !isBusy)
    assert.doesNotMatch(await chat.page.evaluate(() => sessionStorage['repl.run:/answers']), /Hello/)
  })

  await testEach(t, "isn't shown to the next user of the tab", async (t, framework) => {
    const chat = await open(t, framework)
    await chat.ask('Hello')
    await chat.untilShown('end 1.', ({isBusy}) => !isBusy)
    await chat.page.evaluate(() => (sessionStorage.user = 'bob'))
    await chat.page.reload()
    await until('the erasure', () => chat.page.evaluate(() => sessionStorage['repl.run:/answers'] === 'null'))
    assert.deepEqual((await chat.untilShown('')).messages, [])
  })

  await run("repl policy set 'answers:*' --auto-create true --end-after 30s").waitForSuccess()
  // This topic is younger than the runs' last events, and ends after the same time.
  const outlastIdleTime = barrier(frameworks.length, () => run('repl pub answers:idle 1\nrepl sub answers:idle --from earliest').waitForExit())
  await testEach(t, 'outlasts the idle time of its topic within a tool', async (t, framework) => {
    const chat = await open(t, framework)
    await payUpTo(chat, 'within pay')
    await outlastIdleTime()
    chat.proceed()
    await chat.untilShown('end 2.', ({isBusy}) => !isBusy)
  })
  await run("repl policy set 'answers:*' --auto-create true --end-after 30m").waitForSuccess()

  const failures = {
    "the model's connection breaks": (response) => response.destroy(),
    'the model reports an error': (response) => response.end('data: {"error": {"message": "Overloaded"}}\n\n'),
  }
  for (const [name, fail] of Object.entries(failures)) {
    await testEach(t, `shows its text and an error if ${name}`, async (t, framework) => {
      const chat = await open(t, framework)
      fail(await payUpTo(chat, 'within answer 1'))
      const {text} = await chat.until('an error', ({error}) => error)
      assert.match(text, /begin 1\./)
      assert.equal(chat.requests.length, 1)
    })
  }
  await until("the log of LangGraph's failure", () => /the run 'answers:demo.*' has failed/.test(firstBackends.at(-1).terminal.output))

  await testEach(t, "can't be read or stopped by another user", async (t, framework) => {
    const chat = await open(t, framework)
    await payUpTo(chat, 'within answer 1')
    const [url] = chat.posted
    const headers = {User: 'eve'}
    assert.equal((await fetch(`${url}/stop`, {method: 'POST', headers})).status, 204)
    assert.doesNotMatch(await (await fetch(url, {headers})).text(), /Wörds/)

    chat.proceed()
    await chat.untilShown('end 1.')
  })

  const killBackends = barrier(frameworks.length, () => Promise.all(firstBackends.map(({terminal}) => terminal.close())))
  await testEach(t, 'shows its text and an error if its writer dies', async (t, framework) => {
    const chat = await open(t, framework)
    await payUpTo(chat, 'within answer 1')
    // The error then comes in a resumed response, which has no event that shows the protocol.
    await killBackends(moveReader(chat, framework))
    await run(`repl topic set '${topicOf(chat)}' --end-after 1s`).waitForSuccess()

    const {text, error} = await chat.until('an error', ({error}) => error)
    assert.match(text, /begin 1\./)
    assert.match(error, /The writer fell silent/)
  })

  // Both tests start their runs before the topics are deleted, and their next questions afterwards.
  const forget = barrier(2 * frameworks.length, () =>
    run("repl topic delete --match 'answers:*'\nrepl policy set 'answers:*' --auto-create true --end-after 1s").waitForSuccess())
  const remember = barrier(2 * frameworks.length, () =>
    run("repl policy set 'answers:*' --auto-create true --end-after 30m").waitForSuccess())

  /** Pays, and reloads after the broker has forgotten that. Returns the history that the model gets with the next question. */
  const reloadLate = async (t, framework, leave, untilRestored) => {
    const chat = await Chat.open(t, model, framework.backends[1], framework.path)
    await payUpTo(chat, 'within answer 2')
    chat.proceed()
    await chat.untilShown('end 2.', ({isBusy}) => !isBusy)
    await chat.untilSaved()
    await leave(chat)

    await forget()
    await chat.page.reload()
    await untilRestored(chat)
    await remember()
    await chat.ask('Thanks')
    await chat.until('the answer', ({text}) => text.includes('end 3.'))
    assert.deepEqual([chat.toolCalls, chat.requests.length], [['pay'], 3])
    return JSON.stringify(chat.requests.at(-1))
  }

  await t.test('is reloaded after the broker has forgotten it', {concurrency: true}, (t) => Promise.all([
    testEach(t, 'and continues with its tool calls if the page has seen its end', async (t, framework) => {
      const untilRestored = (chat) => chat.untilShown('end 2.', ({isBusy}) => !isBusy)
      assert.match(await reloadLate(t, framework, () => {}, untilRestored), /The result of pay/)
    }),
    testEach(t, 'and shows an error otherwise, and never continues without them', async (t, framework) => {
      const untilFailed = (chat) => chat.until('an error', ({error, isBusy}) => error && !isBusy)
      const history = await reloadLate(t, framework, dropSavedEvents, untilFailed)
      // Only LangGraph's server has the history itself.
      if (framework.name === 'LangGraph') assert.match(history, /The result of pay/)
      else assert.doesNotMatch(history, /Pay/)
    }),
  ]))
})

/** Holds the whole conversation, and returns its record. */
async function converse(chat) {
  for (const {question, action, answer, asksApproval = false} of CONVERSATION) {
    const untilEnd = () => chat.untilShown(`end ${answer}.`, (view) => !view.isBusy && view.asksApproval === asksApproval)
    await (question ? chat.ask(question) : chat.act(...action))
    await untilEnd()
    await chat.reach(`after answer ${answer}`)
    await untilEnd()
  }
  return chat.record()
}

/** Asks to pay, and approves that. Returns the response of the model or tool that then waits at a point for `chat.proceed`. */
async function payUpTo(chat, point) {
  let waiting
  pauseAt(chat, point).then((response) => (waiting = response))

  await chat.ask('Pay')
  if (!point.endsWith('answer 1')) {
    await chat.untilShown('end 1.', asksApproval)
    await chat.act('approve', true)
  }
  await chat.untilShown('', () => waiting)
  await untilFirstWords(chat, point)
  return waiting
}

/** Resolves with the response of the model or tool that reaches a point. It waits there for `chat.proceed`. */
function pauseAt(chat, point) {
  return new Promise((onReached) => {
    chat.onPoint = (reached, response) => reached === point && new Promise((resolve) => {
      chat.proceed = resolve
      onReached(response)
    })
  })
}

function asksApproval(view) {
  return view.asksApproval && !view.isBusy
}

/** Makes the next reload read the run from the broker. */
function dropSavedEvents(chat) {
  return chat.page.evaluate((key) => {
    sessionStorage[key] = JSON.stringify({...JSON.parse(sessionStorage[key]), events: undefined})
  }, 'repl.run:/answers')
}

async function untilFirstWords(chat, point) {
  const [, number] = /^within answer (\d+)/.exec(point) ?? []
  if (number) await chat.untilShown(`begin ${number}.`)
}

function cut({network}) {
  network.goOffline()
  network.goOnline()
}

/** The agent goes on meanwhile. */
function goOffline({network}) {
  network.goOffline()
  setTimeout(() => network.goOnline(), OFFLINE_MS)
}

function moveReader(chat, {backends}) {
  chat.network.forwardTo([backends[1]])
  cut(chat)
}

/** The topic of a chat's first run. */
function topicOf({posted: [url]}) {
  return `answers:demo%3A${url.split('/').at(-1)}`
}

/** Returns a function whose calls wait for each other. Each time that there are `count` of them, it runs `action`. */
function barrier(count, action) {
  const waiting = []
  return () => new Promise((resolve) => {
    if (waiting.push(resolve) < count) return
    const done = action()
    for (const release of waiting.splice(0)) release(done)
  })
}
