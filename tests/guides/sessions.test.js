import assert from 'node:assert/strict'
import {once} from 'node:events'
import {createServer} from 'node:http'
import test from 'node:test'
import {runInNewContext} from 'node:vm'

import {Broker, freePorts} from '../browser/support/broker.js'
import {issuer} from '../browser/support/console.js'
import {Document, substitute} from '../browser/support/document.js'
import {browse, skip, subscribe} from '../browser/support/page.js'
import {configurationOf, PROXIES, skipWithout, startProxy} from '../browser/support/proxy.js'
import {until} from '../browser/support/until.js'
import {commandsOf, withoutComposer} from './support/frameworks.js'
import {HOST, startSite} from './support/site.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_PACKAGES, NO_SDKS, NO_POSTGRES, NO_LARAVEL} = process.env

const DJANGO = commandsOf('Django', 'serve')
const LARAVEL = commandsOf('Laravel', 'serve')
const EXPRESS = Document.of('docs/sessions.md').codeBlocks('Express', 'sh', 'create', 'serve', 'startWithSessions')
const BY_URL = {
  ...Document.of('docs/sessions.md').codeBlocks('A permission check for each URL', 'nginx', 'header'),
  ...Document.of('docs/sessions.md').codeBlocks('A permission check for each URL', 'js', 'recipe'),
}

/**
 * The guides' applications in production, with the routes of projects/sessions: /test/in/ID and /test/out sign in and out.
 * `claims` answers as the framework would by itself: not to be cached, with an `exp` weeks away, and no rights but for user 7.
 * `withoutSite` is the status for a call that doesn't name the site, if that fails. Laravel only checks a host that it uses.
 */
const FRAMEWORKS = {
  Django: {
    ...DJANGO,
    missing: NO_SDKS || NO_POSTGRES,
    create: `${DJANGO.create}${DJANGO.write}${DJANGO.route}${DJANGO.settings}
      cp "$PROJECTS/sessions/django_routes.py" live
      printf '%s\\n' 'from django.urls import include' 'urlpatterns += [path("test/", include("live.django_routes"))]' >>live/urls.py
      echo 'SESSION_SAVE_EVERY_REQUEST = True' >>live/settings.py`,
    serve: `. .venv/bin/activate; ${DJANGO.serve.trim()} --noreload`,
    cookie: 'sessionid',
    claims: '/test/claims/',
    withoutSite: 400,
  },
  Laravel: {
    ...LARAVEL,
    missing: NO_LARAVEL,
    create: `${withoutComposer('Laravel', LARAVEL.create)}${LARAVEL.write}${LARAVEL.route}
      echo "require '$PROJECTS/sessions/laravel_routes.php';" >>routes/web.php
      printf '%s\\n' APP_ENV=production APP_URL=https://app.example SESSION_SECURE_COOKIE=true >>.env`,
    serve: `cd live; ${LARAVEL.serve}`,
    cookie: 'session',
    claims: '/test/claims',
  },
  Express: {
    ...EXPRESS,
    missing: NO_PACKAGES,
    create: `${EXPRESS.create}
      printf '%s\\n' "import {addRoutes} from '$PROJECTS/sessions/express_routes.mjs'" 'addRoutes(app)' >>server.mjs`,
    cookie: 'connect.sid',
    claims: '/test/claims',
  },
}

for (const [name, framework] of Object.entries(FRAMEWORKS)) {
  test(`sessions of ${name} work with its production settings`, {skip: skip || framework.missing || skipWithout('openssl'), timeout}, async (t) => {
    const app = await startApplication(t, framework)
    const {page, site, signIn, signOut, send} = app

    await t.test('a stream renews the cookie, reconnects while its user is signed in, and ends once they are not', async () => {
      const header = await signIn(7)
      const cookie = async () => (await page.context().cookies()).find(({name}) => name === framework.cookie)
      await page.context().addCookies([{...(await cookie()), expires: -1}])
      const stream = await subscribe(page, '/hub/sse?topic=user:7')
      await stream.next('repl.ready')
      const {expires, secure} = await cookie()
      assert.ok(expires > 0 && secure)
      if (name === 'Laravel') {
        const state = await page.evaluate(() => fetch('/test/state').then((response) => response.json()))
        assert.deepEqual(state, ['Welcome', `${site}/test/in/7`], 'the flashed message, and the target of back()')
      }
      assert.equal((await open(app.brokerUrl, 'user:8', header)).status, 403)

      await send('/revocations', {subject: '7'})
      await stream.message((await send('/topics/user:7', {value: 'while it reconnects'})).id)
      await signOut()
      await send('/revocations', {subject: '7'})
      await until('the end of the stream', async () => (await stream.state()).readyState === 'closed')
    })

    await t.test("the guide's answer is remembered, and its cookie is not", async () => {
      const cookie = await signIn(9)
      assert.ok((await open(app.brokerUrl, 'user:9', cookie)).headers.has('Set-Cookie'))
      await signOut()
      const {status, headers} = await open(app.brokerUrl, 'user:9', cookie)
      assert.deepEqual([status, headers.get('Set-Cookie')], [200, null])
      await send('/revocations', {subject: '9'})
      assert.equal((await open(app.brokerUrl, 'user:9', cookie)).status, 401)
    })

    await t.test("the framework's own numbers, dates, empty values and Cache-Control are understood", async (t) => {
      const node = await Broker.start(t, '--auth-url', app.pageUrl + framework.claims, '--auth-site', site, '--anonymous-subscribe', 'news')
      assert.equal((await open(node.url, 'user:8', await signIn(8))).status, 403)
      const cookie = await signIn(7)
      assert.equal((await open(node.url, 'user:7', cookie)).status, 200)
      await signOut()
      assert.equal((await open(node.url, 'user:7', cookie)).status, 401)
      assert.equal((await open(node.url, 'news', cookie)).status, 200)
    })

    if (!framework.withoutSite) return
    await t.test('without --auth-site, a finding quotes the status, and public topics are served', async (t) => {
      const {flags, token} = issuer(t)
      const node = await Broker.start(t, ...flags, '--auth-url', app.pageUrl + framework.claims, '--anonymous-subscribe', 'news')
      const headers = {Cookie: await signIn(7)}
      const operator = {Authorization: `Bearer ${token('olga', '--admin')}`}
      const {cause} = await until('a finding', async () => {
        const response = await fetch(`${node.url}/topics/user:7`, {headers})
        assert.deepEqual([response.status, (await response.json()).session], [503, true])
        const {health} = await node.send('GET', '/cluster', undefined, operator)
        return health.findings.find(({code}) => code === 'auth_response_invalid')
      })
      assert.match(cause, new RegExp(framework.withoutSite))
      assert.equal((await open(node.url, 'news', headers.Cookie)).status, 200)
    })
  })
}

for (const name of Object.keys(PROXIES)) {
  test(`behind ${name}, the application is told the site, whatever the client claims`, {skip: skipWithout(name)}, async (t) => {
    let told
    const app = createServer(({headers}, response) => {
      told = [headers.host, headers['x-forwarded-host'], headers['x-forwarded-proto']]
      response.writeHead(401).end()
    })
    await once(app.listen(0, '127.0.0.1'), 'listening')
    t.after(() => app.close().closeAllConnections())
    const node = await Broker.start(t, '--auth-url', `http://127.0.0.1:${app.address().port}`, '--trusted-proxy', '127.0.0.1')
    const {port, wrap} = PROXIES[name]
    const settings = configurationOf(name)
    const ports = {7375: node.port, 7385: node.port, 7395: node.port, [port]: await freePorts()}
    const proxy = new URL(await startProxy(t, name, wrap(substitute(settings, ports)), ports[port]))
    const headers = {Cookie: 'session=1', 'X-Forwarded-Host': 'forged.example', 'X-Forwarded-Proto': 'https'}
    await until('a call', () => fetch(`${proxy.origin}/topics`, {headers}).then(() => told))
    assert.deepEqual(told, [proxy.host, proxy.host, 'http'])
  })
}

test('behind nginx, the application checks the documents that a URL names', {skip: skipWithout('nginx')}, async (t) => {
  const canRead = (_user, id) => id !== 'secret'
  const canWrite = (_user, id) => id === 'own'
  const permissionsFor = runInNewContext(`(${BY_URL.recipe})`, {URL, canRead, canWrite})
  const asked = []
  const app = createServer(async ({headers}, response) => {
    const uri = headers['x-original-uri']
    asked.push(uri)
    if (!headers.cookie) return response.writeHead(401).end()
    response.end(JSON.stringify({sub: 'secret', exp: Date.now() / 1000 + 300, repl: await permissionsFor('secret', uri)}))
  })
  await once(app.listen(0, '127.0.0.1'), 'listening')
  t.after(() => app.close().closeAllConnections())

  const origin = 'https://app.example'
  const auth = ['--auth-url', `http://127.0.0.1:${app.address().port}`, '--auth-header', 'X-Original-URI']
  const node = await Broker.start(t, ...auth, '--cors-origin', origin, '--auto-create', '--anonymous-subscribe', 'news')
  const {port, wrap} = PROXIES.nginx
  const ports = {7375: node.port, 7385: node.port, 7395: node.port, [port]: await freePorts()}
  const settings = configurationOf('nginx').replace('proxy_set_header', (first) => BY_URL.header + first)
  const proxy = await startProxy(t, 'nginx', wrap(substitute(settings, ports)), ports[port])
  const status = async (path, body, user = {Cookie: 'session=1'}) => {
    const type = path === '/messages' ? 'application/x-ndjson' : 'application/json'
    const headers = {...user, 'Origin': origin, 'Content-Type': type, 'X-Original-URI': '/forged'}
    const response = await fetch(proxy + path, {method: body ? 'POST' : 'GET', headers, body: JSON.stringify(body)})
    await response.body.cancel()
    return response.status
  }

  for (const [path, expected, body] of [
    ['/sse?topic=doc:1&topic=doc%3A5000&presence=doc:2', 200],
    ['/topics/doc%3Aown', 201, {value: 1}],
    ['/topics/doc:own/messages', 200],
    ['/topics/doc:1', 403, {value: 1}],
    ['/sse?topic=doc:secret', 403],
    ['/sse?topic=doc:*&match=doc:*', 403],
    ['/sse?topic=doc:{sub}&topic=doc:secret', 403],
    ['/messages', 403, {topic: 'doc:own', value: 1}],
  ]) {
    assert.equal(await status(path, body), expected, path)
  }
  assert.equal((await permissionsFor('secret', '/sse?topic=doc:*&topic=doc:{sub}&topic=user:1')).subscribe.length, 0)

  asked.length = 0
  for (const topic of ['doc:1', 'doc:1', 'doc:2']) await status(`/sse?topic=${topic}`)
  for (const topic of ['news', 'news']) await status(`/sse?topic=${topic}`, undefined, {})
  assert.deepEqual(asked, ['doc:1', 'doc:2', 'news', 'news'].map((topic) => `/sse?topic=${topic}`))
})

/** Follows a guide, and opens a browser for its site. */
async function startApplication(t, {database, start, create, serve, startWithSessions}) {
  const workspace = await Workspace.create(t)
  const {brokerUrl, pageUrl} = workspace
  const site = await startSite(t, workspace)
  workspace.rename({'https://app.example': site, 'app.example': HOST})

  if (database) await workspace.createDatabase(t, database)
  // The first broker of a guide makes the secret.
  if (start) await (await workspace.startBroker(start)).close()
  await workspace.runInTerminal(create).waitForSuccess()
  workspace.runInTerminal(serve)
  await workspace.startBroker(startWithSessions)
  await until('the application', () => fetch(pageUrl, {redirect: 'manual'}).catch(() => undefined))

  const [, secret] = /--token-secret-file (\S+)/.exec(startWithSessions)
  const token = workspace.runInTerminal(`repl token create --secret-file ${secret} --admin --publish 'user:*' 2>/dev/null`)
  await token.waitForSuccess()
  const page = await browse(t, 'about:blank', {ignoreHTTPSErrors: true})
  return {
    brokerUrl,
    pageUrl,
    site,
    page,
    /** Returns the browser's cookies as a header. */
    async signIn(id) {
      assert.equal((await page.goto(`${site}/test/in/${id}`)).status(), 200, await page.content())
      return (await page.context().cookies()).map(({name, value}) => `${name}=${value}`).join('; ')
    },
    /** The page and its stream stay open. */
    signOut: async () => assert.ok(await page.evaluate(async () => (await fetch('/test/out')).ok)),
    /** Posts as the backend. */
    async send(path, body) {
      const headers = {Authorization: `Bearer ${token.output.trim()}`, 'Content-Type': 'application/json'}
      const response = await fetch(brokerUrl + path, {method: 'POST', headers, body: JSON.stringify(body)})
      const text = await response.text()
      assert.ok(response.ok, text)
      return text && JSON.parse(text)
    },
  }
}

/** Opens a stream, and returns the response once it is live or refused. It retries when it is told to, as a browser does. */
function open(url, topic, cookie) {
  return until(`a stream of ${topic}`, async () => {
    const response = await fetch(`${url}/sse?topic=${topic}`, {headers: {Cookie: cookie}})
    let text = ''
    for await (const more of response.body.pipeThrough(new TextDecoderStream())) {
      if ((text += more).includes('repl.ready')) return response
    }
    return !response.ok && response.status !== 503 && response
  })
}
