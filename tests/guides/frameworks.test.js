import assert from 'node:assert/strict'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {Document} from '../browser/support/document.js'
import {browse, skip} from '../browser/support/page.js'
import {commandsOf, WITH_OUTBOX, withoutComposer} from './support/frameworks.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_TEMPLATES, NO_SDKS, NO_POSTGRES, NO_LARAVEL, NO_SYMFONY} = process.env

/** Each framework for browsers, and the script of its template that checks types. */
const FRONTENDS = {React: 'build', Vue: 'build', Svelte: 'check'}

/** Each framework for PHP, and the reason to skip it. */
const PHP = {Laravel: NO_LARAVEL, Symfony: NO_SYMFONY}

for (const [name, check] of Object.entries(FRONTENDS)) {
  const {start, create, write, serve, publish} = commandsOf(name, 'serve', 'publish')

  test(`the guide for ${name} makes a live page, whose types are right`, {skip: skip || NO_TEMPLATES, timeout}, async (t) => {
    const workspace = await Workspace.create(t)
    const broker = await workspace.startBroker(start)
    const url = await workspace.serve(`${create}${write}${serve.trim()} -- --port 8000 --strictPort`, 'localhost')
    const page = await browse(t, url)
    await page.getByRole('status').getByText('live').waitFor()
    await workspace.runInTerminal(publish).waitForSuccess()
    await page.getByText('Hello from the backend').waitFor()
    await checkWindows(page, async () => {
      await broker.close()
      await page.getByRole('status').getByText('offline').waitFor()
      await workspace.startBroker(start)
    })
    await workspace.runInTerminal(`cd live && npm run ${check}`).waitForSuccess()
  })
}

const [readme, section] = [Document.of('clients/ts/README.md'), 'Five minutes to a live page']
const TUTORIAL = {...readme.codeBlocks(section, 'sh', 'start', 'create', 'publish'), ...readme.codeBlocks(section, 'ts', 'main')}

test("the client's five-minute tutorial makes a live page", {skip: skip || NO_TEMPLATES, timeout}, async (t) => {
  const {start, create, main, publish} = TUTORIAL
  const workspace = await Workspace.create(t)
  workspace.rename({'path/to': '..'})
  await workspace.startBroker(start)
  const pack = `npm pack --silent --ignore-scripts '${fileURLToPath(new URL('../../clients/ts', import.meta.url))}'\n`
  // Answers yes when npm asks whether to install.
  const project = `${pack}export npm_config_yes=true\n${create}cat >src/main.ts <<'END'\n${main}END\n`
  const page = await browse(t, await workspace.serve(`${project}npm run dev -- --port 8000 --strictPort`, 'localhost'))
  await page.getByText('Hello from a page').first().waitFor()
  await workspace.runInTerminal(publish).waitForOutput('"text":"Hello from a terminal"')
  await page.getByText('Hello from a terminal').waitFor()
})

for (const name of WITH_OUTBOX) {
  const {database, start, create, write, serve, rollBack} = commandsOf(name, 'serve')

  test(`the guide for ${name} makes a live page, which shows only what is committed`, {skip: skip || NO_SDKS || NO_POSTGRES, timeout}, async (t) => {
    const workspace = await Workspace.create(t)
    await workspace.createDatabase(t, database)
    const broker = await workspace.startBroker(start)
    const page = await browse(t, await workspace.serve(create + write + serve))
    await checkWindows(page, async () => {
      await broker.close()
      await Promise.all([page.waitForResponse((response) => response.status() === 204), send(page, 'Sent without a broker')])
      await workspace.startBroker(start)
    })
    await workspace.runInTerminal(rollBack).waitForSuccess()
    await page.getByText('Committed').waitFor()
    await page.getByRole('button', {name: 'Wave'}).click()
    await page.getByText('Somebody waves').waitFor()
    const lines = (await page.locator('pre').textContent()).trim().split('\n')
    assert.deepEqual(lines.slice(1), ['Sent without a broker', 'Said afterwards', 'Committed', 'Somebody waves'])
  })
}

for (const [name, missing] of Object.entries(PHP)) {
  const {start, create, write, serve} = commandsOf(name, 'serve')

  test(`the guide for ${name} makes a live page, with Debian's packages in place of Composer's`, {skip: skip || missing, timeout}, async (t) => {
    const workspace = await Workspace.create(t)
    const broker = await workspace.startBroker(start)
    const page = await browse(t, await workspace.serve(withoutComposer(name, create) + write + serve))
    await checkWindows(page, async () => {
      await broker.close()
      await workspace.startBroker(start)
    })
  })
}

/**
 * Checks that two windows show each other's messages once and as text, across a restart of the broker.
 *
 * @param {import('playwright-core').Page} first
 * @param {() => Promise<void>} restart
 */
async function checkWindows(first, restart) {
  const [before, after] = ['Said <b>before</b> & früher', 'Said afterwards']
  await send(first, before)
  await first.getByText(before).waitFor()
  const second = await first.context().newPage()
  await second.goto(first.url())
  await second.getByText(before).waitFor()
  await restart()
  await send(second, after)
  for (const page of [first, second]) {
    await page.getByText(after).waitFor()
    assert.deepEqual((await page.locator('body').innerText()).match(/^Said .*/gm), [before, after])
  }
}

/**
 * @param {import('playwright-core').Page} page
 * @param {string} text
 */
async function send(page, text) {
  await page.getByLabel('Message').fill(text)
  await page.getByRole('button', {name: 'Send'}).click()
}
