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
  ...GUIDE.codeBlocks('Add a member', 'sh', 'add'),
  ...GUIDE.codeBlocks('Remove a member', 'sh', 'remove'),
}

assert.deepEqual(GUIDE.unusedBlocks(), [])

test('the page of the guide follows a member who is added and removed, a sign-out, and the next user', {skip}, async (t) => {
  const ports = {7375: await freePorts(), 8000: await freePorts()}
  const [node, site] = [7375, 8000].map((port) => `http://127.0.0.1:${ports[port]}`)
  const PATH = dirname(REPL_BINARY) + delimiter + process.env.PATH
  const shell = new Shell(t, {PATH, REPL_LISTEN: `127.0.0.1:${ports[7375]}`, ...LONG_TIMEOUT_ENV})
  const run = (commands, words = {}) => shell.run(substitute(commands, {...ports, ...words}))
  const publish = (topic, value) =>
    run(`curl -H "Authorization: Bearer $TOKEN" --json '{"value": "${value}"}' http://127.0.0.1:7375/topics/${topic}`)

  mkdirSync(join(shell.dir, 'node_modules/@repl-broker'), {recursive: true})
  symlinkSync(new URL('../../clients/ts', import.meta.url), join(shell.dir, 'node_modules/@repl-broker/client'))
  await run(`${STEPS.backend}${STEPS.page}${STEPS.start.trim()} & BROKER=$!`)
  for (const url of [`${node}/readyz`, site]) await until(url, async () => (await fetch(url).catch(() => undefined))?.ok)

  const page = await browse(t, site)
  const errors = []
  page.on('pageerror', ({message}) => errors.push(message))
  const showsRooms = (...rooms) =>
    until(`the rooms ${rooms}`, async () => (await page.locator('main p').allTextContents()).join() === rooms.join())
  const showsNews = async (text) => {
    await publish('news', text)
    await page.locator('#news', {hasText: text}).waitFor()
  }
  const signIn = async (user) => {
    await page.getByLabel('User').fill(user)
    await page.getByRole('button', {name: 'Sign in'}).click()
    await page.getByRole('heading', {name: user}).waitFor()
  }

  await page.getByRole('heading', {name: 'Nobody'}).waitFor()
  await signIn('ada')
  await run(STEPS.add, {garden: 'kitchen'})
  await showsRooms('room:kitchen Welcome')
  await run(STEPS.add)
  await showsRooms('room:kitchen Welcome', 'room:garden Welcome')

  await run(STEPS.remove)
  await publish('room:kitchen', 'Tea')
  await showsRooms('room:kitchen Welcome Tea')

  await run(STEPS.add, {ada: 'bob', garden: 'cellar'})
  await signIn('bob')
  await publish('room:kitchen', 'For Ada')
  await showsNews('For Bob too')
  await showsRooms('room:cellar Welcome')

  await page.getByRole('button', {name: 'Sign out'}).click()
  await page.getByRole('heading', {name: 'Nobody'}).waitFor()
  await showsNews('For everybody')
  await showsRooms()

  await signIn('ada')
  await showsRooms('room:kitchen Welcome Tea For Ada')

  const token = (await run('repl token create --secret-file secret --admin --subscribe room:none --expires-in 15m')).trim()
  const ask = (path) => fetch(node + path, {headers: {Authorization: `Bearer ${token}`}})
  const [{revokedAt, expiresAt}] = (await (await ask('/revocations')).json()).revocations
  const inForce = (100_000 * (Date.parse(expiresAt) - Date.parse(revokedAt))) / 86_400_000
  assert.ok(inForce > 4_200 && inForce < 4_300, `100,000 sign-outs a day take ${inForce} revocations`)
  for (const [pattern, status] of Object.entries({'room:*': 200, 'user:*': 403})) {
    const response = await ask(`/sse?match=${pattern}`)
    await response.body.cancel()
    assert.equal(response.status, status, pattern)
  }

  await run('kill -KILL $BROKER')
  await page.getByRole('button', {name: 'Sign out'}).click()
  await page.getByRole('heading', {name: 'Nobody'}).waitFor()
  await signIn('bob')
  assert.deepEqual(errors, [])
})
