import assert from 'node:assert/strict'
import test from 'node:test'

import {Document} from '../browser/support/document.js'
import {until} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const GUIDE = Document.of('docs/offline.md')
const SETUP = {
  ...GUIDE.codeBlocks('Log who comes and goes', 'sh', 'broker', 'policies'),
  ...GUIDE.codeBlocks('Write the rules', 'sh', 'rules'),
}
const {worker} = GUIDE.codeBlocks('Run them in a worker', 'sh', 'worker')
const WEBHOOK = GUIDE.codeBlocks('Run them behind the webhook', 'sh', 'broker', 'receiver')
const PUSH = GUIDE.codeBlocks('Push only if the user is offline', 'sh', 'open', 'notify')
const JOB = GUIDE.codeBlocks('Stop the job when the last viewer leaves', 'sh', 'work', 'watch')

const SHORT_GRACE = 'export REPL_PRESENCE_GRACE=1s\n'
const PRINT_OCCUPIED = 'import sqlite3; print(*sqlite3.connect("state.db").execute("select * from occupied"))'

test('every block of the guide to users who have gone is run', () => assert.deepEqual(GUIDE.unusedBlocks(), []))

test('the recipes for users who have gone', {skip: process.env.NO_SDKS, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const run = (commands) => workspace.runInTerminal(`export REPL_SERVER=http://127.0.0.1:7375\n${commands}`)
  const get = async (path) => (await fetch(workspace.brokerUrl + path)).json()
  const hasMembers = (topic, count) => until(`${count} in ${topic}`, async () => (await get(`/topics/${topic}/presence`)).count === count)
  const broker = await workspace.startBroker(SHORT_GRACE + SETUP.broker)
  await run(SETUP.policies + SETUP.rules).waitForSuccess()

  /** Follows both recipes with these users and this job. `start` starts the rules. */
  const follow = async (start, {ada, bob, job}) => {
    workspace.rename({'user:ada': ada, 'user:bob': bob, 'jobs:1': job})
    const rules = start()
    const page = run(PUSH.open)
    await hasMembers(ada, 1)
    await run(PUSH.notify).waitForSuccess()
    await rules.waitForOutput(`push to ${bob}`)
    await page.close()
    await rules.waitForOutput(`push to ${ada}`)
    assert.deepEqual(pushesOf(rules), [`${bob} "Lunch?"`, `${ada} "At noon?"`])

    const work = run(JOB.work)
    await hasMembers(job, 0)
    const first = run(JOB.watch)
    // Stopped between a push and its commit, they would repeat it.
    await run(`until python3 -c '${PRINT_OCCUPIED}' | grep -q ${job}; do sleep 0.05; done`).waitForSuccess()
    // While the rules are down, the last viewer leaves and another one comes: the job must go on.
    await rules.close()
    await first.close()
    await hasMembers(job, 0)
    const second = run(JOB.watch)
    await hasMembers(job, 1)
    await run(`repl pub ${bob} '"Meanwhile"'`).waitForSuccess()
    const restarted = start()
    await restarted.waitForOutput('Meanwhile')
    await run(`repl pub ${job} '"Still working"'`).waitForSuccess()
    await second.close()
    await work.waitForSuccess()
    assert.equal((await get(`/topics/${job}/messages?reverse=true&limit=1`)).messages[0].value, 'Nobody is watching')
    assert.deepEqual(pushesOf(restarted), [`${bob} "Meanwhile"`])
    await restarted.close()
  }

  await t.test('work in a worker, also across its restart', () => follow(() => run(worker), {ada: 'user:ada', bob: 'user:bob', job: 'jobs:1'}))

  await t.test('push after a gap that hides a leave', async () => {
    const page = run(PUSH.open)
    await hasMembers('user:ada', 1)
    const rules = run(worker)
    await run(`repl pub user:ada '"Unseen"'; repl pub user:bob '"Before"'`).waitForSuccess()
    await rules.waitForOutput('Before')
    await rules.close()
    await run('repl topic set presence --max-messages 0').waitForSuccess()
    await page.close()
    await hasMembers('user:ada', 0)
    await run('repl topic set presence --max-messages 1000').waitForSuccess()
    const restarted = run(worker)
    await restarted.waitForOutput('push to user:ada "Unseen"')
    await restarted.close()
  })

  await t.test('work behind the webhook, also across a restart of the receiver', async () => {
    await broker.close()
    await workspace.startBroker(SHORT_GRACE + WEBHOOK.broker)
    await follow(() => run(WEBHOOK.receiver), {ada: 'user:eve', bob: 'user:max', job: 'jobs:2'})
  })

  await t.test('push the messages of a recreated topic behind the webhook', async () => {
    const receiver = run(WEBHOOK.receiver)
    await fetch(`${workspace.brokerUrl}/topics/user:max`, {method: 'DELETE'})
    await run(`repl topic create user:max && repl pub user:max '"Again"'`).waitForSuccess()
    await receiver.waitForOutput('push to user:max "Again"')
  })
})

function pushesOf({output}) {
  return output.match(/(?<=^push to )\S+ "[^"]*"/gm)
}
