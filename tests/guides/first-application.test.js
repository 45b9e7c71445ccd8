import assert from 'node:assert/strict'
import {dirname, resolve} from 'node:path'
import test from 'node:test'

import {freePorts, REPL_BINARY} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {browse, skip} from '../browser/support/page.js'
import {configurationOf, runProxy, skipWithout} from '../browser/support/proxy.js'
import {until, untilEqual} from '../browser/support/until.js'
import {signIn} from './support/frameworks.js'
import {HOST} from './support/site.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const guide = Document.of('docs/first-application.md')
const FILES = {
  ...guide.codeBlocks('Create the project', 'sh', 'project'),
  ...guide.codeBlocks('Name the topics', 'sh', 'topics', 'settings'),
  ...guide.codeBlocks('Write the backend', 'sh', 'backend'),
  ...guide.codeBlocks('Write the page', 'sh', 'page'),
}
const DEVELOPMENT = guide.codeBlocks('Run it', 'sh', 'broker', 'backend')
const {ownTest} = guide.codeBlocks('Test it', 'sh', 'ownTest')
const PRODUCTION = {...guide.codeBlocks('Deploy it', 'diff', 'proxy'), ...guide.codeBlocks('Deploy it', 'sh', 'broker', 'backend')}
const {oneFile} = guide.codeBlocks('With another framework', 'sh', 'oneFile')
assert.deepEqual(guide.unusedBlocks(), [])

/** Keeps Caddy on loopback, with a certificate of its own that it installs nowhere. */
const LOCAL_CADDY = '{\nadmin off\ndefault_bind 127.0.0.1\nlocal_certs\nskip_install_trust\nauto_https disable_redirects\n}\n'

const missing = skip || process.env.NO_PACKAGES || skipWithout('openssl') || skipWithout('caddy')

test('the first application works as pasted', {skip: missing, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const site = `${HOST}:${await freePorts()}`
  workspace.rename({'desk.example': site, '/path/to/repl/target/debug': dirname(resolve(REPL_BINARY))})
  // The reader hasn't installed `repl`, so this undoes the workspace's addition to the PATH.
  const inProject = (commands) => `PATH='${process.env.PATH}'\ncd desk\n${commands}`
  await workspace.runInTerminal(Object.values(FILES).join('')).waitForSuccess()

  /** Starts the broker and the backend, for the time of a subtest. */
  async function start(t, commands) {
    const broker = await workspace.startBroker(inProject(commands.broker))
    const backend = workspace.runInTerminal(inProject(commands.backend))
    t.after(() => Promise.all([broker.close(), backend.close()]))
    await backend.waitForOutput(workspace.pageUrl)
    return broker
  }

  await t.test('users see the cases of their company, their own notifications, and nothing after a sign-out', async (t) => {
    const broker = await start(t, DEVELOPMENT)
    const [ada, bob, eve] = await Promise.all(['Ada ', 'bob', 'eve'].map((name) => signIn(t, workspace.pageUrl, name)))
    await ada.getByText('Online: ada, bob', {exact: true}).waitFor()
    await eve.getByText('Online: eve', {exact: true}).waitFor()
    await add(ada, 'Printer <b>on fire</b>')
    await bob.getByRole('button', {name: 'Close'}).click()
    await ada.getByRole('alert').getByText('bob closed "Printer <b>on fire</b>"').waitFor()

    await broker.close()
    await bob.getByRole('status').getByText('offline').waitFor()
    await add(ada, 'No broker')
    const restarted = await workspace.startBroker(inProject(DEVELOPMENT.broker))
    t.after(() => restarted.close())
    for (const page of [ada, bob]) await shows(page, ['Printer <b>on fire</b> (closed)', 'No broker Close'])
    assert.equal(await bob.getByRole('alert').textContent(), '')
    await add(eve, 'Of Globex')
    await shows(eve, ['Of Globex Close'])

    const tab = await ada.context().newPage()
    await tab.goto(workspace.pageUrl)
    await tab.getByRole('button', {name: 'Sign out'}).click()
    await ada.getByLabel('Name').waitFor()
    await shows(ada, [])
    for (const page of [ada, tab]) assert.deepEqual(await page.pageErrors(), [])
  })

  await t.test('the page says what has failed, and adds a case once', async (t) => {
    await start(t, DEVELOPMENT)
    const bob = await signIn(t, `${workspace.pageUrl}?utm_source=mail`, 'bob')
    const addButton = bob.getByRole('button', {name: 'Add'})
    let answer = (route) => route.abort()
    await bob.route('**/cases', (route) => answer(route))
    await bob.reload()
    await bob.locator('#online', {hasText: 'bob'}).waitFor()
    assert.equal(await bob.getByRole('status').textContent(), 'loading')
    await bob.getByLabel('Title').fill('Printer')
    await addButton.click()
    await bob.getByRole('alert').getByText('That failed.').waitFor()

    const clicked = Promise.withResolvers()
    answer = (route) => clicked.promise.then(() => route.continue())
    await addButton.dblclick()
    clicked.resolve()
    await shows(bob, ['Printer Close'])
    await add(bob, 'Scanner')
    await shows(bob, ['Printer Close', 'Scanner Close'])

    // As after a restart of the backend, which forgets the sessions.
    await bob.context().clearCookies()
    await bob.getByRole('button', {name: 'Sign out'}).click()
    await bob.getByLabel('Name').fill('Bbo')
    await bob.getByRole('button', {name: 'Sign in'}).click()
    await bob.getByText('Unknown name.').waitFor()
  })

  await t.test('its test passes, and fails once tokens allow all companies', async () => {
    // This variable would make that test report to this one's runner.
    const run = (commands) => workspace.runInTerminal(inProject(`unset NODE_TEST_CONTEXT\n${commands}`)).waitForSuccess()
    await run(ownTest)
    await run(`sed -i.good "s/casesTopic(user.org), userTopic(user)/'org:**'/" app.js`)
    await assert.rejects(run(ownTest), /Missing expected rejection/)
    await run('mv app.js.good app.js')
  })

  await t.test('behind Caddy, a page has one origin with TLS, and needs no bundler', async (t) => {
    const unbundle = "mv repl.js public; sed 's|@repl-broker/client|/repl.js|' page.js >public/page.js"
    await workspace.runInTerminal(inProject(oneFile + unbundle)).waitForSuccess()
    const broker = await start(t, PRODUCTION)
    const ports = {7375: new URL(workspace.brokerUrl).port, 8000: new URL(workspace.pageUrl).port}
    const probe = await browse(t, 'about:blank', {ignoreHTTPSErrors: true})
    const isUp = () => probe.goto(`https://${site}/hub/livez`).then((response) => response.ok(), () => false)
    await runProxy(t, 'caddy', LOCAL_CADDY + substitute(configurationOf('caddy', PRODUCTION.proxy), {...ports, 'desk.example': site}), isUp)
    const ada = await signIn(t, `https://${site}`, 'ada', {ignoreHTTPSErrors: true})
    const stream = ada.waitForRequest(/\/sse\?/)
    await ada.reload()
    assert.ok((await stream).url().startsWith(`https://${site}/hub/`))
    await ada.getByRole('status').getByText('live').waitFor()
    await add(ada, 'Deployed')
    await ada.getByRole('button', {name: 'Close'}).click()
    await ada.getByText('ada closed "Deployed"').waitFor()
    assert.deepEqual((await ada.context().cookies()).map(({secure}) => secure), [true])

    await broker.close()
    const refusal = await probe.evaluate(async () => (await fetch('/hub/sse?topic=a', {headers: {Accept: 'text/event-stream'}})).text())
    assert.match(refusal, /^retry: /m)
  })
})

async function add(page, title) {
  await page.getByLabel('Title').fill(title)
  await page.getByRole('button', {name: 'Add'}).click()
  await untilEqual('the field', () => page.getByLabel('Title').inputValue(), '')
}

function shows(page, cases) {
  return until(`the cases ${cases}`, async () => (await page.getByRole('listitem').allTextContents()).join() === cases.join())
}
