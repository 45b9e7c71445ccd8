// Session cookies, with a broker on another origin than the page.
import assert from 'node:assert/strict'

import {Broker} from '../browser/support/broker.js'
import {issuer} from '../browser/support/console.js'
import {testInEachEngine} from './support/engines.js'
import {openReader, startReaderSite} from './support/reader.js'

/** The ways in which an application has its client send cookies. */
const RECIPES = {
  '`credentials`': {credentials: 'include'},
  '`credentials` in a shared worker': {credentials: 'include', isShared: true},
  '`credentials` in a tab that owns the shared stream': {credentials: 'include', isShared: true, worker: false},
  'the option `fetch`': {hasOwnFetch: true},
  'a function in place of the global `fetch`': {wrapper: 'function'},
  'a bound function in its place': {wrapper: 'bound'},
  'a proxy in its place': {wrapper: 'proxy'},
}

testInEachEngine('a session cookie reaches the broker, on a stream that a guest could open too', async (t, browser) => {
  const site = await startReaderSite(t, {
    '/sign-in': (_, response) =>
      response.writeHead(200, {'Content-Type': 'text/html', 'Set-Cookie': 'session=ada; HttpOnly; SameSite=Lax'}).end('<!doctype html>'),
    '/auth': ({headers}, response) => {
      if (!headers.cookie?.includes('session=ada')) return response.writeHead(401).end()
      response.end(JSON.stringify({sub: 'ada', exp: Date.now() / 1_000 + 3_600, repl: {subscribe: ['news'], publish: ['news']}}))
    },
  })
  const auth = [...issuer(t).flags, '--auth-url', `${site}/auth`, '--cors-origin', site, '--anonymous-subscribe', 'public']
  const node = await Broker.start(t, '--auto-create', ...auth)

  for (const [name, options] of Object.entries(RECIPES)) {
    await t.test(`with ${name}`, async () => {
      const reader = await openReader(browser, `${site}/sign-in`, {url: node.url, selection: {match: '*'}, ...options})
      await reader.tab.evaluate(() => window.client.publish('news', 1))
      await reader.waitForValues([1])
      assert.equal((await reader.seen('states')).at(-1), 'live')
      await reader.tab.close()
    })
  }
})
