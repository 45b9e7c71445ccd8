import assert from 'node:assert/strict'
import {mkdirSync, symlinkSync} from 'node:fs'
import {delimiter, dirname, join} from 'node:path'
import test from 'node:test'

import {freePorts, LONG_TIMEOUT_ENV, REPL_BINARY} from './support/broker.js'
import {Document, substitute} from './support/document.js'
import {browse, skip} from './support/page.js'
import {Shell} from './support/shell.js'
import {until} from './support/until.js'

const GUIDE = Document.of('docs/rights.md')
const STEPS = {
  ...GUIDE.codeBlocks('The backend', 'sh', 'backend'),
  ...GUIDE.codeBlocks('The page', 'sh', 'page', 'start'),
  ...GUIDE.codeBlocks('Give access', 'sh', 'share'),
  ...GUIDE.codeBlocks('Take access away', 'sh', 'unshare'),
}

assert.deepEqual(GUIDE.unusedBlocks(), [])

/** Starts the guide's node and backend. Returns their URLs, and a function that runs commands in their directory. */
async function startGuide(t) {
  const ports = {7375: await freePorts(), 8000: await freePorts()}
  const [node, site] = [7375, 8000].map((port) => `http://127.0.0.1:${ports[port]}`)
  const PATH = dirname(REPL_BINARY) + delimiter + process.env.PATH
  const shell = new Shell(t, {PATH, REPL_LISTEN: `127.0.0.1:${ports[7375]}`, ...LONG_TIMEOUT_ENV})
  const run = (commands, words = {}) => shell.run(substitute(commands, {...ports, ...words}))

  mkdirSync(join(shell.dir, 'node_modules/@repl-broker'), {recursive: true})
  symlinkSync(new URL('../../clients/ts', import.meta.url), join(shell.dir, 'node_modules/@repl-broker/client'))
  await run(`${STEPS.backend}${STEPS.page}${STEPS.start.trim()} & BROKER=$!`)
  for (const url of [`${node}/readyz`, site]) await until(url, async () => (await fetch(url).catch(() => undefined))?.ok)
  return {node, site, run}
}

/** Signs Ada in as a writer of these documents, and returns a function that asks for her token. */
async function signInAsWriter(site, ids) {
  const post = (path, options) => fetch(site + path, {method: 'POST', ...options})
  await Promise.all(ids.map((id) => post(`/share?${new URLSearchParams({user: 'ada', id, role: 'writer'})}`)))
  const [Cookie] = (await post('/session?user=ada')).headers.get('Set-Cookie').split(';')
  return async (wanted) => (await post('/token', {headers: {Cookie}, body: JSON.stringify(wanted)})).text()
}

test("the guide's page follows access that is given and taken away, a sign-out, and the next user", {skip}, async (t) => {
  const {node, site, run} = await startGuide(t)
  const page = await browse(t, site)
  const errors = []
  page.on('pageerror', ({message}) => errors.push(message))

  const input = page.getByLabel('Document')
  const click = (name) => page.getByRole('button', {name}).click()
  const shows = (id, text) =>
    until(`“${text}” in document ${id}`, async () => (await input.inputValue()) === id && (await page.locator('main').textContent()).trim() === text)
  const signIn = async (user) => {
    await page.getByLabel('User').fill(user)
    await click('Sign in')
    await page.getByRole('heading', {name: user}).waitFor()
  }
  const signOut = async () => {
    await click('Sign out')
    await page.getByRole('heading', {name: 'Nobody'}).waitFor()
  }

  await page.getByRole('heading', {name: 'Nobody'}).waitFor()
  await signIn('ada')
  await shows('1', '(forbidden)')
  await run(STEPS.share)
  await shows('7', '')
  await click('Say hello')
  await shows('7', 'Hello')

  await run(STEPS.unshare)
  await shows('7', 'Hello (forbidden)')
  // Her other subscription has continued.
  await run(STEPS.share, {'id=7': 'id=8'})
  await shows('8', '')
  await click('Say hello')
  await shows('8', 'Hello')

  await signIn('bob')
  await shows('8', '(forbidden)')
  await run(STEPS.share, {ada: 'bob', writer: 'reader'})
  await shows('7', 'Hello')
  await click('Say hello')
  await shows('7', 'Hello (forbidden)')

  await signOut()
  await shows('7', '')
  await signIn('ada')
  await input.fill('8')
  await shows('8', 'Hello')

  const token = (await run('repl token create --secret-file secret --admin --subscribe doc:none --expires-in 15m')).trim()
  const ask = (path) => fetch(node + path, {headers: {Authorization: `Bearer ${token}`}})
  const [{revokedAt, expiresAt}] = (await (await ask('/revocations')).json()).revocations
  const inForce = (100_000 * (Date.parse(expiresAt) - Date.parse(revokedAt))) / 86_400_000
  assert.ok(inForce > 4_200 && inForce < 4_300, `100,000 sign-outs a day take ${inForce} revocations`)
  for (const [pattern, status] of Object.entries({'doc:*': 200, 'user:*': 403})) {
    const response = await ask(`/sse?match=${pattern}`)
    await response.body.cancel()
    assert.equal(response.status, status, pattern)
  }

  await run('kill -KILL $BROKER')
  await signOut()
  await signIn('bob')
  assert.deepEqual(errors, [])
})

test("a writer can't end a document's topic", async (t) => {
  const {node, site} = await startGuide(t)
  const tokenFor = await signInAsWriter(site, ['1'])
  const headers = {Authorization: `Bearer ${await tokenFor({publish: ['doc:1']})}`, 'Content-Type': 'application/json'}

  const statuses = []
  for (const end of [true, false, true, false]) {
    const response = await fetch(`${node}/topics/doc:1`, {method: 'POST', headers, body: JSON.stringify({value: 'Hello', end})})
    statuses.push(response.status)
  }
  assert.deepEqual(statuses, [403, 201, 403, 201])
})

test("the guide's backend grants only a limited number of documents, even if the application allows every id", async (t) => {
  const {site} = await startGuide(t)
  const longIds = Array.from({length: 150}, (_, n) => `${n}`.padStart(40, '0'))
  const tokenFor = await signInAsWriter(site, ['1', '2', '*', '**', '{sub}', '1:*', '1\n', '', ...longIds])
  const ask = async (names) => {
    const token = await tokenFor({subscribe: names, publish: names, admin: true})
    assert.ok(token.length < 8_000, `a token of ${token.length} bytes`)
    return JSON.parse(Buffer.from(token.split('.')[1], 'base64url').toString()).repl
  }

  const invalid = ['**', 'doc:*', 'doc:**', 'doc:{sub}', 'user:bob', 'doc:1:*', 'doc:1\n', 'doc:', ['doc:1'], null]
  assert.deepEqual(await ask([...invalid, 'doc:2']), {subscribe: ['user:ada', 'doc:2'], publish: ['doc:2']})
  assert.deepEqual(await ask('doc:1'), {subscribe: ['user:ada'], publish: []})

  const {subscribe, publish} = await ask(longIds.map((id) => `doc:${id}`))
  assert.deepEqual([subscribe.length, publish.length], [101, 20])
})
