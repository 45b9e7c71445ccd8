// Tokens of identity providers: from the real Better Auth, and in the shapes that the other providers document.
import assert from 'node:assert/strict'
import {generateKeyPairSync, sign} from 'node:crypto'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {createServer} from 'node:http'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {Broker} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {browse, skip} from '../browser/support/page.js'
import {skipWithout} from '../browser/support/proxy.js'
import {PROVIDERS} from '../providers/guide.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const guide = Document.of('docs/frameworks/better-auth.md')
const FILES = {
  ...guide.codeBlocks('Set up Better Auth', 'sh', 'project', 'server'),
  ...guide.codeBlocks('Configure the broker', 'sh', 'settings'),
  ...guide.codeBlocks('Write the page', 'sh', 'page'),
}
const RUN = guide.codeBlocks('Run it', 'sh', 'server', 'broker')
const BACKEND = guide.codeBlocks('Publish from your backend', 'sh', 'write', 'notify')
assert.deepEqual(guide.unusedBlocks(), [])

/**
 * Each provider's tokens. `user` returns the claims of a signed-in user, whose `org` is undefined if they have none. Each of
 * `accepted` and `rejected` changes these claims to those of another kind of token.
 */
const SHAPES = {
  'Amazon Cognito': {
    user: (sub, org) => ({
      'iss': 'https://issuer-cognito-idp.REGION.amazonaws.com/POOL_ID', 'client_id': 'WEB_CLIENT_ID', 'token_use': 'access',
      sub, org, 'cognito:groups': ['acme'],
    }),
    accepted: [{client_id: 'MOBILE_CLIENT_ID'}],
    rejected: [{client_id: 'machine'}, {token_use: 'id', aud: 'WEB_CLIENT_ID', client_id: undefined}],
  },
  'Auth0': {
    user: (sub, org) => ({iss: 'https://DOMAIN/', aud: ['API_IDENTIFIER', 'https://DOMAIN/userinfo'], azp: 'client', sub, org_id: org}),
    accepted: [{gty: 'password'}],
    rejected: [{gty: 'client-credentials'}, {sub: 'anon@1'}],
  },
  'Better Auth': {
    user: (sub, org) => ({iss: 'http://BASE_URL', aud: 'http://BASE_URL', sub, orgs: org ? [org] : [], isAnonymous: false}),
    accepted: [{isAnonymous: null}],
    rejected: [{isAnonymous: true}, {client_id: 'app', azp: 'app'}],
  },
  'Clerk': {
    user: (sub, org) => ({
      iss: 'https://FRONTEND_API', azp: 'https://app.example', v: 2, sts: 'active', sub, o: org && {id: org, slg: 'slug', rol: 'admin'},
    }),
    accepted: [{sts: undefined}],
    rejected: [{sts: 'pending'}, {client_id: 'app', scope: 'email'}, {scopes: 'mch_2'}, {aud: ['mch_2']}],
  },
  'Firebase': {
    user: (sub, org) => ({
      iss: 'https://securetoken.google.com/PROJECT_ID', aud: 'PROJECT_ID', sub, user_id: sub,
      firebase: {identities: {}, sign_in_provider: 'password'}, org,
    }),
    accepted: [{firebase: {sign_in_provider: 'google.com'}}],
    rejected: [{firebase: {sign_in_provider: 'anonymous'}}],
  },
  'Keycloak': {
    user: (sub, org) => ({
      iss: 'https://HOST/realms/REALM', aud: ['WEB_AUDIENCE', 'account'], azp: 'client', typ: 'Bearer', sub, organization: org && [org],
    }),
    accepted: [{aud: 'MOBILE_AUDIENCE'}],
    rejected: [{client_id: 'machine'}, {typ: 'ID'}],
  },
  'Supabase': {
    user: (sub, org) => ({
      iss: 'https://PROJECT.supabase.co/auth/v1', aud: 'authenticated', role: 'authenticated', aal: 'aal2', sub,
      app_metadata: {provider: 'email', org: org ?? null}, user_metadata: {org: 'acme'}, is_anonymous: false,
    }),
    accepted: [{client_id: null}],
    rejected: [{aal: 'aal1'}, {is_anonymous: true}, {client_id: 'app'}],
  },
}

const KEYS = generateKeyPairSync('rsa', {modulusLength: 2048})

for (const [provider, {settings}] of Object.entries(PROVIDERS)) {
  test(`with the manual's settings for ${provider}, only signed-in users read topics, and only their own`, async (t) => {
    const {user, accepted, rejected} = SHAPES[provider]
    const file = writeSettings(t, settings.replaceAll('BASE_URL', 'http://BASE_URL'))
    const node = await Broker.start(t, '--config', file, '--token-jwks-url', await serveKeys(t))

    const topics = ['user:auth0|ada', 'user:bob', 'user:eve', 'org:acme:news', 'org:globex:news', 'org:null:news', 'org::news']
    const readableFor = (claims) => readable(node.url, signed(claims), topics)
    assert.deepEqual(await readableFor(user('auth0|ada', 'acme')), ['user:auth0|ada', 'org:acme:news'])
    assert.deepEqual(await readableFor(user('eve', undefined)), ['user:eve'])
    for (const change of [{}, ...accepted]) {
      assert.deepEqual(await readableFor({...user('bob', 'globex'), ...change}), ['user:bob', 'org:globex:news'], JSON.stringify(change))
    }
    for (const change of [{aud: 'another-application'}, {iss: 'https://another.example'}, ...rejected]) {
      assert.deepEqual(await readableFor({...user('bob', 'globex'), ...change}), [], JSON.stringify(change))
    }
  })
}

test('the guide to Better Auth works as pasted', {skip: skip || process.env.NO_PACKAGES || skipWithout('openssl'), timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  await workspace.runInTerminal(Object.values(FILES).join('') + BACKEND.write).waitForSuccess()
  const url = await workspace.serve(`cd live\n${RUN.server}`)
  await workspace.startBroker(`cd live\n${RUN.broker}`)
  const ada = await visit(t, url)
  const bob = await visit(t, url)

  await t.test("a wave reaches everybody, and the backend's message only its user", async () => {
    await workspace.runInTerminal(`cd live\n${BACKEND.notify.replace('USER_ID', ada.id)}`).waitForSuccess()
    await bob.page.getByRole('button').click()
    for (const {page} of [ada, bob]) await page.getByText('lobby: Hello').waitFor()
    assert.equal(await ada.page.locator('pre').textContent(), `user:${ada.id}: Your order is paid\nlobby: Hello\n`)
    assert.equal(await bob.page.locator('pre').textContent(), 'lobby: Hello\n')
  })

  await t.test("an organisation's topics are open to its members, until they get a token after their removal", async () => {
    const {id: organizationId} = await ada.call('organization/create', {name: 'Acme', slug: 'acme'})
    const topics = [`user:${ada.id}`, `user:${bob.id}`, `org:${organizationId}:news`]
    const readableFor = async (user) => readable(workspace.brokerUrl, (await user.call('token')).token, topics)
    assert.deepEqual(await readableFor(ada), [topics[0], topics[2]])
    assert.deepEqual(await readableFor(bob), [topics[1]])

    const {email} = (await bob.call('get-session')).user
    const invitation = await ada.call('organization/invite-member', {organizationId, email, role: 'member'})
    await bob.call('organization/accept-invitation', {invitationId: invitation.id})
    assert.deepEqual(await readableFor(bob), [topics[1], topics[2]])
    await ada.call('organization/remove-member', {organizationId, memberIdOrEmail: email})
    assert.deepEqual(await readableFor(bob), [topics[1]])
  })

  await t.test("the provider guide's settings reject the token of an anonymous user", async (t) => {
    const node = await Broker.start(t, '--config', writeSettings(t, PROVIDERS['Better Auth'].settings.replaceAll('BASE_URL', url)))
    const response = await fetch(`${node.url}/topics`, {headers: {Authorization: `Bearer ${(await bob.call('token')).token}`}})
    assert.match((await response.json()).detail, /its `isAnonymous` claim/)
  })

  await t.test('a user can neither end the lobby nor forge a sender', async () => {
    const headers = {'Authorization': `Bearer ${(await bob.call('token')).token}`, 'Content-Type': 'application/json'}
    const publish = (message) => fetch(`${workspace.brokerUrl}/topics/lobby`, {method: 'POST', headers, body: JSON.stringify(message)})
    assert.equal((await publish({value: 1, end: true})).status, 403)
    assert.deepEqual((await (await publish({value: 1, headers: {'repl.sender': ada.id}})).json()).headers, {'repl.sender': bob.id})
  })
})

/** Saves a settings file until the end of the test, and returns its path. */
function writeSettings(t, text) {
  const folder = mkdtempSync(join(tmpdir(), 'repl-provider-'))
  t.after(() => rmSync(folder, {recursive: true}))
  writeFileSync(join(folder, 'repl.toml'), text)
  return join(folder, 'repl.toml')
}

/** Publishes the public key, and returns its URL. The path has an `@`, as Firebase's does. */
async function serveKeys(t) {
  const keys = [{...KEYS.publicKey.export({format: 'jwk'}), kid: 'one', use: 'sig', alg: 'RS256'}]
  const server = createServer((_, response) => response.end(JSON.stringify({keys})))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${server.address().port}/jwk/keys@id.example`
}

function signed(claims) {
  const iat = Math.floor(Date.now() / 1000)
  const parts = [{alg: 'RS256', kid: 'one', typ: 'JWT'}, {...claims, iat, exp: iat + 3600}]
  const text = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.')
  return `${text}.${sign('sha256', Buffer.from(text), KEYS.privateKey).toString('base64url')}`
}

/** Those of `topics` for which the token opens a stream. */
async function readable(url, token, topics) {
  const allowed = []
  for (const topic of topics) {
    const response = await fetch(`${url}/sse?${new URLSearchParams({topic})}`, {headers: {Authorization: `Bearer ${token}`}})
    await response.body.cancel()
    if (response.ok) allowed.push(topic)
  }
  return allowed
}

/** Opens the page as a new user, and waits until it has subscribed. `call` sends a request to Better Auth as that user. */
async function visit(t, url) {
  const page = await browse(t, url)
  const id = await page.locator('h1:not(:empty)').textContent()
  const call = async (path, data) => {
    const response = await page.request.fetch(`${url}/api/auth/${path}`, {method: data ? 'POST' : 'GET', data, headers: {Origin: url}})
    assert.ok(response.ok(), `${path}: ${await response.text()}`)
    return response.json()
  }
  return {page, id, call}
}
