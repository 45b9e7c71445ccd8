// The hooks in an application of React Router, which renders on a server and hydrates in strict mode.

import {execFileSync, spawn} from 'node:child_process'

import type {Page} from 'playwright-core'
import {beforeAll, beforeEach, describe, expect, test} from 'vitest'

import {freePorts} from '../../../tests/browser/support/broker.js'
import {createTopic} from '../src/index.js'
import {Chromium, noBrowser} from './support/chromium.js'
import {startNode, until} from './support/cluster.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

const cwd = new URL('framework', import.meta.url).pathname
/** React runs effects twice, and explains what differs from the server's page, only in development. */
const env = {...process.env, NODE_ENV: 'development'}

const missing = process.env['NO_FRAMEWORK']
let site = ''

/** Opens a page, and collects what it logs, apart from the browser's lines about refused requests. */
async function open(path: string, token = (): string => ''): Promise<{page: Page; html: string; logged: string[]}> {
  const page = await (await Chromium.start({})).open()
  const logged: string[] = []
  const log = (text: string): unknown => /Failed to load resource/.test(text) || logged.push(text)
  page.on('console', (message) => ['warning', 'error'].includes(message.type()) && log(message.text()))
  page.on('pageerror', ({message}) => log(message))
  await page.exposeFunction('fetchToken', token)
  const response = await page.goto(site + path)
  return {page, html: (await response?.text()) ?? '', logged}
}

/** Waits until the elements with these ids have these texts. */
async function shows(page: Page, texts: Record<string, string>): Promise<void> {
  for (const [id, text] of Object.entries(texts))
    await page
      .locator(`#${id}:not([aria-busy=true]:empty)`, {hasText: new RegExp(`^${text}$`)})
      .waitFor({state: 'attached'})
}

async function openHooks(...rights: string[]) {
  const node = await startNodeWithAuth()
  const backend = writer(node)
  await createTopic(backend, 'team', {}, {presence: true})
  const messages = {team: 'plan', news: 'old', 'orders:2': 'sent', 'private:ada': 'of Ada', 'private:bob': 'of Bob'}
  for (const [topic, value] of Object.entries(messages)) await backend.publish(topic, value)
  const session = {sub: 'ada', subscribe: ['news', 'orders:*', 'private:{sub}', ...rights]}
  const token = (): string => sign({subscribe: session.subscribe}, session)
  return {backend, session, ...(await open(`/hooks?broker=${node.url}`, token))}
}

describe.skipIf(noBrowser)('in React Router', () => {
  beforeAll(async () => {
    if (missing) return undefined
    execFileSync('node_modules/.bin/react-router', ['build', '--mode', 'development'], {cwd, env, stdio: 'pipe'})
    const port = await freePorts()
    const options = {cwd, env: {...env, HOST: '127.0.0.1', PORT: `${port}`}}
    const server = spawn('node_modules/.bin/react-router-serve', ['build/server/index.js'], {
      ...options,
      stdio: ['ignore', 'ignore', 'inherit'],
    })
    site = `http://127.0.0.1:${port}`
    await until('the server', () => fetch(`${site}/hooks`).catch(() => undefined))
    return () => void server.kill()
  })
  beforeEach(({skip}) => skip(Boolean(missing), missing))

  test('every hook hydrates without a complaint, and takes options that are new in each render', async () => {
    const {backend, page, html, logged} = await openHooks('team')
    expect(html).toContain('<p id="state">idle</p><p id="now">0</p>')
    expect(html).toContain('>paid</p>')
    await shows(page, {state: 'live', now: '\\d{13}', members: 'ada', team: 'plan', orders: 'paid,sent'})
    await shows(page, {recent: 'old', unread: ''})
    await backend.publish('news', 'new')
    await shows(page, {recent: 'old,new', unread: 'new'})
    await page.getByText('Mark as read').click()
    await shows(page, {recent: 'old,new', unread: ''})
    expect(logged).toEqual([])
  })

  test("hooks follow the user's rights, and show nothing of the previous user", async () => {
    const {session, page, logged} = await openHooks()
    await shows(page, {team: 'forbidden', members: 'forbidden', private: 'of Ada'})
    const refresh = (): Promise<void> => page.getByText('Refresh').click()
    session.subscribe.push('team')
    await refresh()
    await shows(page, {team: 'plan', members: 'ada'})
    session.subscribe.pop()
    await refresh()
    await shows(page, {team: 'forbidden', members: 'forbidden', private: 'of Ada'})
    session.sub = 'bob'
    await refresh()
    await shows(page, {private: 'of Bob', recent: 'old'})
    expect(logged).toEqual([])
  })

  test('a client that is closed by an effect, or new in each render, is named on the console', async () => {
    const {logged} = await open(`/mistakes?broker=${(await startNode()).url}`)
    for (const advice of ["don't close it in the cleanup of an effect", 'restless keeps starting again'])
      await until(advice, () => logged.some((line) => line.includes(advice)))
  })
})
