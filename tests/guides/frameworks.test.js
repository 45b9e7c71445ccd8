import assert from 'node:assert/strict'
import test from 'node:test'

import {Document} from '../browser/support/document.js'
import {browse, skip} from '../browser/support/page.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_PYTHON, NO_LARAVEL, NO_SYMFONY} = process.env

/** Each framework for browsers, and the script of its template that checks types. */
const FRONTENDS = {React: 'build', Vue: 'build', Svelte: 'check'}

/** Each framework for servers, and the reason to skip it. */
const BACKENDS = {Django: NO_PYTHON, FastAPI: NO_PYTHON, Laravel: NO_LARAVEL, Symfony: NO_SYMFONY}

/** The directories of Composer's projects that are empty in ours, and so not in Git. */
const DIRECTORIES = {
  Laravel: '{app,bootstrap/cache,public,resources/views,routes,storage}',
  Symfony: '{src/Controller,templates}',
}

for (const [name, check] of Object.entries(FRONTENDS)) {
  test(`the guide for ${name} makes a live page, whose types are right`, {skip, timeout}, async (t) => {
    const {start, create, write, serve, publish} = commandsOf(name, 'serve', 'publish')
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

for (const [name, missing] of Object.entries(BACKENDS)) {
  const caveat = name in DIRECTORIES ? ", with Debian's packages in place of Composer's" : ''

  test(`the guide for ${name} makes a live page${caveat}`, {skip: skip || missing, timeout}, async (t) => {
    const {start, create, write, serve} = commandsOf(name, 'serve')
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

/**
 * All blocks of a guide.
 *
 * @param {string} name The framework.
 * @param {string[]} last Names for the blocks of “Run it”.
 * @returns {Record<string, string>}
 */
function commandsOf(name, ...last) {
  const guide = Document.of(`docs/frameworks/${name.toLowerCase()}.md`)
  const commands = {
    ...guide.codeBlocks('Start a broker', 'sh', 'start'),
    ...guide.codeBlocks('Create the project', 'sh', 'create'),
    ...guide.codeBlocks('Write the page', 'sh', 'write'),
    ...guide.codeBlocks('Run it', 'sh', ...last),
  }
  assert.deepEqual(guide.unusedBlocks(), [])
  return commands
}

/**
 * Replaces Composer's commands with a copy of a project in projects/, so that the tests don't need Packagist.
 *
 * @param {string} name The framework.
 * @param {string} commands
 */
function withoutComposer(name, commands) {
  const copy = `cp -r "$PROJECTS/${name.toLowerCase()}" live; mkdir -p live/${DIRECTORIES[name]}`
  return commands.replace(/^composer create-project .* live$/m, copy).replace(/^composer require .*/m, '')
}
