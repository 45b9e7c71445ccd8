import assert from 'node:assert/strict'
import test from 'node:test'

import {browse, skip} from '../browser/support/page.js'
import {commandsOf, signIn, WITH_OUTBOX, WITH_SERVER, withoutComposer} from './support/frameworks.js'
import {KITS, withCopiedPackages} from './support/packages.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_KITS, NO_TEMPLATES, NO_SDKS, NO_POSTGRES, NO_LARAVEL, NO_SYMFONY} = process.env

/** Each framework for PHP, and the reason to skip it. */
const PHP = {Laravel: NO_LARAVEL, Symfony: NO_SYMFONY}

/** Commands that roll one post back, and commit another. */
const ROLL_BACK = {
  Django: `.venv/bin/python manage.py shell -c '
from django.db import transaction
from live.models import add_post

with transaction.atomic():
    add_post("Rolled back")
    transaction.set_rollback(True)
add_post("Committed")'`,
  FastAPI: `.venv/bin/python -c '
from sqlalchemy.orm import Session
from models import add_post, engine

with Session(engine) as session:
    add_post(session, "Rolled back")
    session.rollback()
    add_post(session, "Committed")
    session.commit()'`,
}

const REACT = commandsOf('React', 'serve', 'publish')

test('the guide for React makes a live page, whose types are right', {skip: skip || NO_TEMPLATES, timeout}, async (t) => {
  const {start, create, write, serve, publish} = REACT
  const workspace = await Workspace.create(t)
  const broker = await workspace.startBroker(start)
  const url = await workspace.serve(`${create}${write}${serve.trim()} -- --port 8000 --strictPort`, 'localhost')
  const page = await browse(t, url)
  await page.getByRole('status').getByText('live').waitFor()
  await workspace.runInTerminal(publish).waitForSuccess()
  await page.getByText('Hello from the backend').waitFor()
  await checkWindows(page, () => restart(workspace, broker, start, page))
  await workspace.runInTerminal('cd live && npm run build').waitForSuccess()
})

for (const name of WITH_SERVER) {
  const {start, create, server, write, serve} = commandsOf(name, 'serve')

  test(`the guide for ${name} makes a live page, whose tokens keep companies apart`, {skip: skip || NO_KITS, timeout}, async (t) => {
    const workspace = await Workspace.create(t)
    const broker = await workspace.startBroker(start)
    const url = await workspace.serve(`${withCopiedPackages(create, KITS)}${server}${write}${serve}`)
    const ada = await signIn(t, url, 'ada')
    await checkWindows(ada, () => restart(workspace, broker, start, ada), ' ada')

    const statusFor = async (cookie) => {
      const token = await (await fetch(`${url}/${name === 'Vue' ? 'api/' : ''}token`, {headers: {cookie}})).text()
      const headers = token ? {Authorization: `Bearer ${token}`} : {}
      return (await fetch(`${workspace.brokerUrl}/topics/org:acme:chat/messages`, {headers})).status
    }
    assert.deepEqual(await Promise.all(['name=bob', 'name=eve', ''].map(statusFor)), [200, 404, 401])
  })
}

for (const name of WITH_OUTBOX) {
  const {database, start, create, write, serve} = commandsOf(name, 'serve')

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
    await workspace.runInTerminal(ROLL_BACK[name]).waitForSuccess()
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

/** Stops a broker until a page shows that it is offline. */
async function restart(workspace, broker, start, page) {
  await broker.close()
  await page.getByRole('status').getByText('offline').waitFor()
  await workspace.startBroker(start)
}

/**
 * Checks that two windows show each other's messages once and as text, across a restart of the broker.
 *
 * @param {import('playwright-core').Page} first
 * @param {() => Promise<void>} restart
 * @param {string} suffix What the page shows after each message.
 */
async function checkWindows(first, restart, suffix = '') {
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
    assert.deepEqual((await page.locator('body').innerText()).match(/^Said .*/gm), [before + suffix, after + suffix])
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
