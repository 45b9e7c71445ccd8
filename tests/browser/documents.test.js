import assert from 'node:assert/strict'
import {mkdirSync, symlinkSync, writeFileSync} from 'node:fs'
import {delimiter, dirname, join} from 'node:path'
import test from 'node:test'

import {freePorts, LONG_TIMEOUT_ENV, REPL_BINARY} from './support/broker.js'
import {Document, substitute} from './support/document.js'
import {browse, skip} from './support/page.js'
import {Shell} from './support/shell.js'
import {until} from './support/until.js'

const GUIDE = Document.of('docs/documents.md')
const STEPS = {
  ...GUIDE.codeBlocks('The backend', 'sh', 'token', 'application'),
  ...GUIDE.codeBlocks('The page', 'sh', 'page', 'start'),
}

assert.deepEqual(GUIDE.unusedBlocks(), [])

/** Follows the guide, perhaps with another `permissions.mjs`, and returns the URLs of its node and its site. */
async function startGuide(t, permissions) {
  const ports = {7375: await freePorts(), 8000: await freePorts()}
  const [node, site] = [7375, 8000].map((port) => `http://127.0.0.1:${ports[port]}`)
  const PATH = dirname(REPL_BINARY) + delimiter + process.env.PATH
  const shell = new Shell(t, {PATH, REPL_LISTEN: `127.0.0.1:${ports[7375]}`, ...LONG_TIMEOUT_ENV})

  mkdirSync(join(shell.dir, 'node_modules/@repl-broker'), {recursive: true})
  symlinkSync(new URL('../../clients/ts', import.meta.url), join(shell.dir, 'node_modules/@repl-broker/client'))
  await shell.run(substitute(STEPS.token + STEPS.application + STEPS.page, ports))
  if (permissions) writeFileSync(join(shell.dir, 'permissions.mjs'), permissions)
  await shell.run(`${STEPS.start.trim()} & BROKER=$!`)
  for (const url of [`${node}/readyz`, site]) await until(url, async () => (await fetch(url).catch(() => undefined))?.ok)
  return {node, site}
}

test("the guide's page publishes as a writer, is rejected as a reader, and can't open another's document", {skip}, async (t) => {
  const {site} = await startGuide(t)
  const page = await browse(t, site)
  const shows = (text) => page.locator('main').getByText(text, {exact: true}).waitFor()

  await page.getByRole('button').click()
  await shows('Hello')

  const opened = page.waitForResponse((response) => response.url().includes('topic=doc%3A11') && response.status() === 200)
  await page.getByLabel('Document').fill('11')
  await opened
  await page.getByRole('button').click()
  await shows('(forbidden)')

  await page.getByLabel('Document').fill('5001')
  await shows('(forbidden)')
})

test("a writer can't end a document's topic", async (t) => {
  const {node, site} = await startGuide(t)
  const granted = await fetch(`${site}/token`, {method: 'POST', body: JSON.stringify({publish: ['doc:1']})})
  const headers = {Authorization: `Bearer ${await granted.text()}`, 'Content-Type': 'application/json'}

  const statuses = []
  for (const end of [true, false, true, false]) {
    const response = await fetch(`${node}/topics/doc:1`, {method: 'POST', headers, body: JSON.stringify({value: 'Hello', end})})
    statuses.push(response.status)
  }
  assert.deepEqual(statuses, [403, 201, 403, 201])
})

test("the guide's backend grants only a limited number of documents, even if the application allows every id", async (t) => {
  const {site} = await startGuide(t, 'export const canRead = () => true, canWrite = canRead')
  const ask = async (names) => {
    const response = await fetch(`${site}/token`, {method: 'POST', body: JSON.stringify({subscribe: names, publish: names, admin: true})})
    const token = await response.text()
    assert.ok(token.length < 8_000, `a token of ${token.length} bytes`)
    return JSON.parse(Buffer.from(token.split('.')[1], 'base64url').toString()).repl
  }

  const invalid = ['**', 'doc:*', 'doc:**', 'doc:{sub}', 'user:bob', 'doc:1:*', 'doc:1\n', 'doc:', ['doc:1'], null]
  assert.deepEqual(await ask([...invalid, 'doc:2']), {subscribe: ['doc:2'], publish: ['doc:2']})
  assert.deepEqual(await ask('doc:1'), {subscribe: [], publish: []})

  const {subscribe, publish} = await ask(Array.from({length: 500}, (_, n) => `doc:${`${n}`.padStart(40, '0')}`))
  assert.deepEqual([subscribe.length, publish.length], [100, 20])
})
