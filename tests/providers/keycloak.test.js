// The guide's settings, page and `token` function, with the real Keycloak and keycloak-js in Chromium.
import assert from 'node:assert/strict'
import {randomUUID} from 'node:crypto'
import {once} from 'node:events'
import {createServer} from 'node:http'
import {networkInterfaces} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {build} from 'esbuild'

import {signToken} from '../../clients/ts/dist/server/index.js'
import {Broker} from '../browser/support/broker.js'
import {substitute} from '../browser/support/document.js'
import {browse} from '../browser/support/page.js'
import {until, untilEqual} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout} from '../guides/support/workspace.js'
import {PAGE, PROVIDERS} from './guide.js'
import {Keycloak, REALM} from './support/keycloak.js'
import {createProject} from './support/project.js'

assert.deepEqual(Object.keys(networkInterfaces()), ['lo'], 'this test must not be able to reach another machine')

test('the guide to Keycloak works as pasted', {timeout}, async (t) => {
  const keycloak = await Keycloak.start(t)
  await keycloak.createClient('web', {audience: 'WEB_AUDIENCE'})
  await keycloak.createClient('mobile', {audience: 'MOBILE_AUDIENCE'})
  const acme = await keycloak.createOrganization('acme')
  const globex = await keycloak.createOrganization('globex')
  const site = await Site.start(t, keycloak)
  const addMember = (organization, user) => keycloak.send('POST', `/organizations/${organization}/members`, user.id)

  await t.test('users of two clients sign in and get only their own messages, without an extra token request', async (t) => {
    const ada = await site.signIn(t, 'web', await keycloak.createUser('ada'))
    const bob = await site.signIn(t, 'mobile', await keycloak.createUser('bob'))
    for (const {topic} of [ada, bob, ada, bob]) await site.publish(topic, 'private')

    for (const visitor of [ada, bob]) {
      await visitor.expect([`${visitor.topic} private`, `${visitor.topic} private`])
      assert.deepEqual(visitor.grants, ['authorization_code'])
    }
  })

  await t.test('a user who joins two organisations gets the messages of both', async (t) => {
    const visitor = await site.signIn(t, 'web', await keycloak.createUser('carol'))
    for (const [organization, alias] of [[acme, 'acme'], [globex, 'globex']]) {
      await addMember(organization, visitor.user)
      await site.publish(visitor.topic, alias, 'joined')
      await until(`a stream for ${alias}`, () => claimsOf(visitor.streamTokens.at(-1)).organization?.includes(alias))
    }

    await site.publish('org:acme:news', 'one')
    await site.publish('org:globex:news', 'two')
    await visitor.expect(['org:acme:news one', 'org:globex:news two'])
  })

  await t.test('after a revocation, a removed member keeps all topics but those of that organisation', async (t) => {
    const user = await keycloak.createUser('dan')
    for (const organization of [acme, globex]) await addMember(organization, user)
    const visitor = await site.signIn(t, 'web', user)
    await site.publish('org:globex:news', 'before')
    await visitor.expect(['org:globex:news before'])

    await keycloak.send('DELETE', `/organizations/${globex}/members/${user.id}`)
    await site.revoke(user)
    for (const topic of ['org:globex:news', 'org:acme:news', visitor.topic]) await site.publish(topic, 'after')
    await visitor.expect(['org:globex:news before', 'org:acme:news after', `${visitor.topic} after`])
  })

  await t.test('service accounts, ID tokens and third-party apps are rejected', async () => {
    await keycloak.createClient('machine', {audience: 'WEB_AUDIENCE', isMachine: true})
    await keycloak.createClient('third-party')
    // The audience of an ID token is the client's id, so this client's would otherwise be accepted.
    await keycloak.createClient('WEB_AUDIENCE')
    const user = await keycloak.createUser('eve')

    for (const [token, cause] of [
      [(await keycloak.tokens('machine')).access_token, /its `client_id` claim/],
      [(await keycloak.tokens('WEB_AUDIENCE', user)).id_token, /its `typ` claim/],
      [(await keycloak.tokens('third-party', user)).access_token, /`aud` is \\"account\\"/],
    ]) {
      const response = await site.listTopics(token)
      assert.equal(response.status, 401)
      assert.match(await response.text(), cause)
    }
  })

  await t.test('a page renews its token, and misses no message while two tokens expire', async (t) => {
    await keycloak.send('PUT', '', {accessTokenLifespan: 10})
    const visitor = await site.signIn(t, 'web', await keycloak.createUser('fay'))

    const expected = []
    await until('the expiry of the second token', async () => {
      await site.publish(visitor.topic, expected.length)
      expected.push(`${visitor.topic} ${expected.length}`)
      const [, second] = new Set(visitor.streamTokens)
      return second && (await site.listTopics(second)).status === 401
    })
    await visitor.expect(expected)
  })
})

/** A node with the guide's settings, and the application's backend and pages. */
class Site {
  #secret = randomUUID()
  #keycloak
  #names
  #node

  static async start(t, keycloak) {
    const site = new Site()
    site.#keycloak = keycloak
    site.#names = {'https://HOST': keycloak.url, REALM}

    const folder = createProject(t, {'repl.toml': substitute(PROVIDERS.Keycloak.settings, site.#names), 'secret': site.#secret})
    site.#node = await Broker.start(t, '--config', join(folder, 'repl.toml'), '--token-secret-file', join(folder, 'secret'), '--auto-create')
    return site
  }

  publish(topic, value, type) {
    return this.#postAsBackend(`/topics/${topic}`, {value, type})
  }

  revoke(user) {
    return this.#postAsBackend('/revocations', {subject: user.id})
  }

  listTopics(token) {
    return fetch(`${this.#node.url}/topics`, {headers: {Authorization: `Bearer ${token}`}})
  }

  /** Opens the page of a client, signs in through Keycloak's form, and waits until the page has a stream. */
  async signIn(t, clientId, user) {
    const page = await browse(t, await this.#servePage(t, clientId))
    const visitor = new Visitor(page, user)

    // With organisations, Keycloak asks for the name first.
    await page.locator('#username').fill(user.name)
    await page.locator('#kc-login').click()
    await page.locator('#password').fill(user.name)
    await page.locator('#kc-login').click()
    await until('a stream', () => visitor.streamTokens.length > 0)
    return visitor
  }

  async #servePage(t, clientId) {
    const names = {...this.#names, CLIENT_ID: clientId, 7375: this.#node.port}
    const folder = createProject(t, {'page.ts': substitute(PAGE, names), 'token.ts': substitute(PROVIDERS.Keycloak.token, names)})
    const {outputFiles: [script]} = await build({entryPoints: [join(folder, 'page.ts')], bundle: true, format: 'esm', write: false})

    const server = createServer((request, response) => {
      if (request.url === '/page.js') response.setHeader('Content-Type', 'text/javascript').end(script.text)
      else response.setHeader('Content-Type', 'text/html').end('<!doctype html><script type="module" src="/page.js"></script>')
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    t.after(() => server.close().closeAllConnections())
    return `http://127.0.0.1:${server.address().port}/`
  }

  async #postAsBackend(path, body) {
    const claims = {issuer: this.#keycloak.issuer, audience: 'WEB_AUDIENCE', service: true, admin: true, publish: ['**']}
    const headers = {'Authorization': `Bearer ${await signToken(this.#secret, claims)}`, 'Content-Type': 'application/json'}
    const response = await fetch(this.#node.url + path, {method: 'POST', headers, body: JSON.stringify(body)})
    assert.ok(response.ok, await response.text())
  }
}

/** What a user's page logs and requests. */
class Visitor {
  /** The grant type of each request to Keycloak's token endpoint. */
  grants = []
  /** The token of each stream that the node has accepted. */
  streamTokens = []
  #lines = []

  constructor(page, user) {
    this.user = user
    this.topic = `user:${user.id}`

    page.on('console', (line) => line.type() === 'log' && this.#lines.push(line.text()))
    page.on('response', (response) => {
      const request = response.request()
      const {pathname} = new URL(request.url())
      if (pathname.endsWith('/token')) this.grants.push(request.postDataJSON().grant_type)
      if (pathname === '/sse' && response.status() === 200) this.streamTokens.push(request.headers().authorization.split(' ')[1])
    })
  }

  /** Waits until the page has logged exactly these messages. */
  expect(lines) {
    return untilEqual(`the messages of ${this.user.name}`, () => this.#lines, lines)
  }
}

function claimsOf(token) {
  return JSON.parse(Buffer.from(token.split('.')[1], 'base64url'))
}
