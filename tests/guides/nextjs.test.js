import assert from 'node:assert/strict'

import {Balancer} from '../browser/support/balancer.js'
import {Document} from '../browser/support/document.js'
import {browse, skip as noBrowser} from '../browser/support/page.js'
import {until, untilEqual} from '../browser/support/until.js'
import {badGateway, injectFaults, truncation} from './support/faults.js'
import {testInOwnNetwork} from './support/network.js'
import {withCopiedPackages} from './support/packages.js'
import {Provider} from './support/provider.js'
import {Workspace} from './support/workspace.js'

const skip = noBrowser || process.env.NO_PACKAGES || process.env.NO_POSTGRES

/** A line of the guide is about the broker if it has one of these words, and doesn't just create or import a file of the application. */
const ABOUT_BROKER = /\brepl\b|REPL_|Repl|broker|outbox|policies|token-life|Topic\b|Token\b|useRows|usePresence/
const NOT_COUNTED = /^cat >|^import .* from '\./
const BROKER_LINES_MAX = 43

const SITE = 'http://localhost:3000'

/** A trigger of the application, which changes a task after `change` has got it. */
const SHOUT = `psql live <<'END'
create function shout() returns trigger language plpgsql as $$
begin
  update tasks set title = upper(title) where id = new.id;
  return null;
end $$;
create trigger shout after insert on tasks for each row when (new.title like '%!') execute function shout();
END`

/** Prints the results of `listTasks`, again and again. */
const LOAD_FOREVER = `cat >.load.mts <<'END'
import {setTimeout} from 'node:timers/promises'
import {listTasks} from './lib/tasks'

for (;; await setTimeout(100)) console.log(await listTasks('').then(JSON.stringify, () => 'failed'))
END
npx tsx --env-file=.env .load.mts`

const guide = Document.of('docs/frameworks/nextjs.md')
const blocks = {
  ...guide.codeBlocks('Create a database', 'sh', 'database'),
  ...guide.codeBlocks('Create the project', 'sh', 'create', 'settings'),
  ...guide.codeBlocks('Connect to the broker', 'sh', 'connect'),
  ...guide.codeBlocks('Store the tasks', 'sh', 'store'),
  ...guide.codeBlocks('Write the server', 'sh', 'server'),
  ...guide.codeBlocks('Write the page', 'sh', 'page'),
  ...guide.codeBlocks('Run it', 'sh', 'broker', 'development'),
  ...guide.codeBlocks('Test the application', 'sh', 'test'),
  ...guide.codeBlocks('In production', 'sh', 'production'),
}

assert.deepEqual(guide.unusedBlocks(), [])
const lines = Object.values(blocks).join('').split('\n').filter((line) => ABOUT_BROKER.test(line) && !NOT_COUNTED.test(line))
assert.ok(lines.length <= BROKER_LINES_MAX, lines.join('\n'))

// In a network of its own, the guide's ports are free, and Next.js can't look for updates.
testInOwnNetwork('the guide for Next.js makes an application that outlasts its broker', {addresses: [], skip}, async (t) => {
  let broker
  t.after(() => broker?.interrupt())
  const workspace = await Workspace.create(t)
  workspace.rename({7375: '7375'})
  const provider = await Provider.start(t)
  const postgres = await workspace.createDatabase(t, blocks.database)
  const {create, settings, connect, store, server, page} = blocks
  await workspace.runInTerminal([withCopiedPackages(create), settings, connect, store, server, page].join('')).waitForSuccess()
  const inProject = `cd nextjs\nexport NEXT_TELEMETRY_DISABLED=1 TMPDIR=$OLDPWD\n${provider.exports}`
  await workspace.runInTerminal(inProject + blocks.test).waitForSuccess()

  await workspace.runInTerminal(SHOUT).waitForSuccess()
  const replicaLoad = await checkLoads(t, postgres, (commands) => workspace.runInTerminal(inProject + commands))

  broker = workspace.runInTerminal(inProject + blocks.broker)
  const withoutBroker = async (during) => {
    await broker.interrupt()
    await assert.rejects(fetch('http://127.0.0.1:7375'))
    await during()
    broker = workspace.runInTerminal(inProject + blocks.broker)
  }

  for (const mode of ['development', 'production']) {
    const next = workspace.runInTerminal(inProject + blocks[mode])
    await next.waitForOutput('Ready in')
    await checkApplication(t, `${mode}: *`, provider, withoutBroker, replicaLoad).catch((error) => {
      assert.fail([error.stack, next.output, broker.output].join('\n'))
    })
    await next.close()
  }
})

/** Checks that loads go on after their connection has fallen silent. Returns the result of a load from a replica. */
async function checkLoads(t, postgres, run) {
  const relay = await Balancer.start(t, [postgres])
  const loads = run(`export DATABASE_URL=postgresql://live:live@${new URL(relay.url).host}/live\n${LOAD_FOREVER}`)
  await loads.waitForOutput('snapshot')
  relay.fallSilent()
  await until('a load after a failure', () => loads.output.includes('failed\n{'))

  const standby = await postgres.startStandby(t)
  relay.forwardTo([standby])
  relay.fallSilent()
  const [replicaLoad] = await until('a load from the replica', () => loads.output.match(/^\{.*replica.*\}$/m))
  await loads.close()
  await standby.stop()
  return replicaLoad
}

async function checkApplication(t, team, provider, withoutBroker, replicaLoad) {
  const uncaught = []
  const signIn = async (Name, Team) => {
    const page = await browse(t, 'about:blank')
    page.context().on('weberror', (event) => uncaught.push(event.error().message))
    await page.goto(SITE)
    await submit(page, 'Sign in', {Name, Team})
    return page
  }

  const ada = await signIn('Ada', team)
  await ada.getByText('Online: Ada').waitFor()
  const bob = await signIn('Bob', team)
  for (const page of [ada, bob]) await page.getByText('Online: Ada, Bob').waitFor()

  await add(ada, '<b>Plan</b>')
  await add(bob, 'Build')
  await ada.getByLabel('Build').click()
  await bob.getByRole('checkbox', {name: 'Build', checked: true}).waitFor()
  await waitForTasks(bob, '<b>Plan</b>', 'Build')
  await bob.getByRole('button', {name: 'Delete'}).first().click()
  await waitForTasks(ada, 'Build')

  await add(bob, 'Ship!')
  await waitForTasks(ada, 'Build', 'SHIP!')
  await ada.getByRole('button', {name: 'Delete'}).last().click()
  await waitForTasks(bob, 'Build')

  await bob.route('**/api/tasks', (route) => route.fulfill({body: replicaLoad}))
  await bob.reload()
  await bob.getByText(/Out of date: .*read from the primary/).waitFor()
  await bob.unroute('**/api/tasks')

  await checkAnswer(ada, provider)

  const otherTab = await bob.context().newPage()
  await otherTab.goto(SITE)
  await otherTab.getByText(/Online: .*Bob/).waitFor()
  await submit(bob, 'Sign out')
  await otherTab.getByText('You have no access').waitFor()
  await otherTab.close()
  await submit(bob, 'Sign in', {Name: 'Eve', Team: `not ${team}`})
  await bob.getByText('Online: Eve', {exact: true}).waitFor()
  await add(bob, 'Of another team')
  await waitForTasks(bob, 'Of another team')

  await withoutBroker(async () => {
    await submit(bob, 'Sign out')
    await submit(bob, 'Sign in', {Name: 'Bob', Team: team})
    await waitForTasks(bob, 'Build')
    await Promise.all([bob.waitForResponse('**/api/tasks'), bob.reload()])
    await waitForTasks(bob, 'Build')
    await add(ada, 'Without a broker')
  })
  for (const page of [ada, bob]) await waitForTasks(page, 'Build', 'Without a broker')
  assert.deepEqual(uncaught, [])
  for (const page of [ada, bob]) await page.context().close()
}

async function checkAnswer(page, provider) {
  await submit(page, 'Ask', {Question: 'What is next?'})
  const answer = await provider.nextAnswer()
  const waitForAnswer = () => untilEqual('the answer', () => page.locator('blockquote').textContent(), answer.text)
  answer.say(5)
  await waitForAnswer()
  await page.reload()
  answer.say(5)
  await waitForAnswer()
  answer.finish()

  await injectFaults(page, '**/stream', truncation, badGateway)
  await page.reload()
  await waitForAnswer()
}

async function submit(page, name, fields = {}) {
  for (const [field, text] of Object.entries(fields)) await page.getByPlaceholder(field).fill(text)
  await page.getByRole('button', {name, exact: true}).click()
}

/** React clears the form when the task is saved. */
async function add(page, Task) {
  await submit(page, 'Add', {Task})
  await untilEqual('an empty form', () => page.getByPlaceholder('Task').inputValue(), '')
}

function waitForTasks(page, ...titles) {
  return untilEqual('the tasks', () => page.locator('li label').allTextContents(), titles)
}
