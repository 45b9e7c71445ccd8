import assert from 'node:assert/strict'
import {execFileSync, spawn} from 'node:child_process'
import {once} from 'node:events'
import {mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {delimiter, dirname, join} from 'node:path'
import test from 'node:test'

import {Broker, freePorts, LONG_TIMEOUT_ENV, REPL_BINARY, startCluster} from './support/broker.js'
import {Document, substitute} from './support/document.js'
import {browse, openPage, skip} from './support/page.js'
import {skipWithout} from './support/proxy.js'
import {Shell} from './support/shell.js'
import {until, untilEqual} from './support/until.js'

const ROOT = new URL('../../', import.meta.url)

const README = Document.of('README.md')

const FIRST_LINES = {
  ...README.codeBlocks('', 'js', 'subscribe'),
  // `make` is not run: it builds for minutes, and runs these tests.
  ...README.codeBlocks('', 'sh', 'publish', 'make'),
}
const LIVE_PAGE = README.codeBlocks('A live page', 'sh', 'serve', 'publish')
const LOCAL_CLUSTER = README.codeBlocks('Three nodes', 'sh', 'start')
const CLIENT_SNIPPET = {
  ...README.codeBlocks('TypeScript client', 'sh', 'start'),
  ...README.codeBlocks('TypeScript client', 'js', 'program'),
}

const IN_CLONE = Document.of('docs/install.md').codeBlocks('Use the binary in your clone', 'sh', 'path')

const CONFIGURATION = Document.of('docs/configuration.md')
const ONE_FILE = {
  ...CONFIGURATION.codeBlocks('', 'toml', 'settings'),
  ...CONFIGURATION.codeBlocks('', 'sh', 'dev'),
  ...CONFIGURATION.codeBlocks('Policies', 'sh', 'variable'),
}

const MESSAGES = Document.of('docs/messages.md')
const TOUR = {
  ...MESSAGES.codeBlocks('With curl', 'sh', 'subscribe', 'create'),
  ...MESSAGES.codeBlocks('Repeat a publish safely', 'sh', 'repeat'),
  ...MESSAGES.codeBlocks('Batches and history', 'sh', 'batch'),
  ...MESSAGES.codeBlocks('Many topics at once', 'sh', 'many', 'separate'),
  ...MESSAGES.codeBlocks('From a shell', 'sh', 'program', 'copy'),
  ...MESSAGES.codeBlocks('Compression', 'sh', 'compressedStream', 'compressedPage'),
  ...MESSAGES.codeBlocks('Messages', 'json', 'message'),
  ...MESSAGES.codeBlocks('End a topic', 'sh', 'end'), // A final message closes it.
  ...MESSAGES.codeBlocks('Topics and patterns', 'sh', 'retention'),
  // A policy holds the defaults for topics that match a pattern.
  ...MESSAGES.codeBlocks('Policies and expiry', 'sh', 'policy'),
}
const PAGE = MESSAGES.codeBlocks('In a browser', 'js', 'lines')
const CLUSTER = Document.of('docs/cluster.md')
const THREE_NODES = {
  ...CLUSTER.codeBlocks('Bootstrap three nodes', 'sh', 'start', 'status'),
  ...CLUSTER.codeBlocks('Look at it and change it', 'sh', 'admin'),
}
const MACHINES = CLUSTER.codeBlocks('On several machines', 'sh', 'secrets', 'start', 'failover')
const ACCESS = Document.of('docs/access.md')
const AUTH = {
  ...ACCESS.codeBlocks('Try it', 'sh', 'start', 'write'),
  ...ACCESS.codeBlocks('Token claims', 'json', 'claims'),
  // A ticket is a short-lived read credential that may be put in a URL.
  ...ACCESS.codeBlocks('Tickets', 'sh', 'ticket'),
  ...ACCESS.codeBlocks('Revocations', 'sh', 'revoke', 'list', 'lift'),
}
const SESSION = Document.of('docs/sessions.md').codeBlocks('Try it', 'sh', 'start', 'publish')
const TLS = Document.of('docs/security.md').codeBlocks('TLS for clients', 'sh', 'serve', 'request')
const CONFIGURED = CONFIGURATION.codeBlocks('Check the settings', 'sh', 'commands')
const PRODUCTION = Document.of('docs/production.md').codeBlocks('Make the keys', 'sh', 'keys')
const PRESENCE_PAGE = Document.of('docs/presence.md')
const PRESENCE = {
  ...PRESENCE_PAGE.codeBlocks('', 'sh', 'commands'),
  ...PRESENCE_PAGE.codeBlocks('A log of joins and leaves', 'sh', 'log'),
  ...PRESENCE_PAGE.codeBlocks('A log of joins and leaves', 'json', 'change'),
}
const MERCURE = Document.of('docs/mercure.md')
const HUB = {
  ...MERCURE.codeBlocks('Try it', 'sh', 'dev', 'subscribe', 'publish'),
  ...MERCURE.codeBlocks('Move from another hub', 'sh', 'serve'),
}
const READER = Document.of('docs/reference/protocol.md').codeBlocks('A whole client', 'js', 'program')
const SERVED = Document.of('examples/eventsource/README.md').codeBlocks('', 'sh', 'serve')
const EXAMPLES = {
  chat: Document.of('examples/chat/README.md').codeBlocks('', 'sh', 'run'),
  balance: Document.of('examples/balance/README.md').codeBlocks('', 'sh', 'run'),
  answers: Document.of('examples/answers/README.md').codeBlocks('', 'sh', 'run'),
  dashboard: Document.of('examples/dashboard/README.md').codeBlocks('', 'sh', 'run'),
  sharding: {...Document.of('examples/sharding/README.md').codeBlocks('', 'sh', 'run'), readyText: 'the chat is at'},
}

/** Code blocks tested elsewhere or not run: page, section (`undefined` for all), language, and where or why. */
const ELSEWHERE = [
  ['docs/install.md', 'Install', 'sh', 'tests/packages'],
  ['docs/install.md', 'Packages', 'sh', 'tests/packages'],
  ['docs/install.md', 'With npm or pip', 'sh', 'tests/packages'],
  ['deploy/README.md', 'A release', 'sh', 'tests/packages'],
  ['docs/install.md', 'Install the client', 'sh', 'tests/packages'],
  ['docs/install.md', 'Install the Python package', 'sh', 'tests/packages'],
  ['docs/reverse-proxy.md', 'nginx', 'nginx', 'proxies.test.js'],
  ['docs/reverse-proxy.md', 'Below a path of your site', 'nginx', 'proxies.test.js'],
  ['docs/reverse-proxy.md', 'HAProxy', 'haproxy', 'proxies.test.js'],
  ['docs/reverse-proxy.md', 'Caddy', 'caddyfile', 'proxies.test.js'],
  ...['sh', 'js', 'sql', 'diff'].map((language) => ['docs/production.md', undefined, language, 'tests/guides']),
  ...['backups', 'monitoring', 'reference/operations', 'upgrading'].map((page) => [`docs/${page}.md`, undefined, 'sh', 'tests/guides']),
  ['docs/containers.md', undefined, 'sh', 'tests/containers'],
  ['docs/systemd.md', undefined, 'sh', 'tests/machine'],
  ['docs/kubernetes.md', undefined, 'sh', 'tests/kubernetes'],
  ['docs/mercure.md', 'Active subscriptions', 'js', 'tests/mercure'],
  ['docs/monitoring.md', undefined, 'yaml', 'tests/guides'],
  ['docs/security.md', 'Rotate the cluster secret', 'sh', 'tests/guides'],
  ['CONTRIBUTING.md', undefined, 'sh', 'builds for minutes, and runs these tests'],
  ['clients/ts/README.md', undefined, 'ts', 'clients/ts/tests/package.test.ts'],
  ['clients/ts/README.md', undefined, 'tsx', 'clients/ts/tests/package.test.ts'],
  ['clients/python/README.md', 'Start', 'sh', 'clients/python/tests/test_readme.py'],
  ['clients/python/README.md', undefined, 'python', 'clients/python/tests/test_readme.py'],
  ...['sh', 'go'].map((language) => ['clients/go/README.md', undefined, language, 'tests/guides']),
  ['docs/reference/commands.md', undefined, 'json', 'tests/it/reference/output.rs'],
  ['docs/reference/typescript.md', undefined, 'ts', 'generated by clients/ts/scripts/reference.js'],
  ['docs/sessions.md', 'Express', 'sh', 'tests/guides'],
  ...['nginx', 'js'].map((language) => ['docs/sessions.md', 'A permission check for each URL', language, 'tests/guides']),
  ['docs/server.md', undefined, 'ts', 'clients/ts/tests/server-guide.test.ts'],
  ['docs/testing.md', undefined, 'ts', 'clients/ts/tests/server-guide.test.ts'],
  ['docs/testing.md', 'TypeScript', 'js', 'clients/ts/tests/server-guide.test.ts, but without Jest, which no suite installs'],
  ['docs/testing.md', undefined, 'python', 'clients/python/tests/test_testing.py'],
  ['docs/rights.md', undefined, 'sh', 'rights.test.js'],
  ...['sh', 'diff'].map((language) => ['docs/first-application.md', undefined, language, 'tests/guides']),
  ['docs/answers.md', undefined, 'sh', 'tests/guides'],
  ['docs/cursors.md', undefined, 'sh', 'tests/guides'],
  ['docs/html.md', undefined, 'sh', 'tests/guides'],
  ['docs/identity-providers.md', undefined, 'toml', 'tests/guides'],
  ['docs/identity-providers.md', undefined, 'ts', 'tests/providers'],
  ...['sh', 'js'].map((language) => ['docs/latest.md', undefined, language, 'latest.test.js']),
  ['docs/lists.md', undefined, 'sh', 'tests/guides'],
  ['docs/offline.md', undefined, 'sh', 'tests/guides'],
  ['docs/outbox.md', undefined, 'sh', 'tests/guides'],
  ['docs/outbox.md', undefined, 'sql', 'tests/guides'],
  ['docs/webhook.md', undefined, 'sh', 'tests/guides'],
  ['docs/webhook.md', undefined, 'js', 'tests/guides'],
  ...['sh', 'yaml', 'js'].map((language) => ['docs/workers.md', undefined, language, 'tests/guides']),
  ['docs/backends.md', undefined, 'sh', 'tests/guides'],
  ...readdirSync(new URL('docs/frameworks', ROOT)).map((page) => [`docs/frameworks/${page}`, undefined, 'sh', 'tests/guides']),
  ['docs/performance.md', '', 'sh', 'measures for minutes'],
  ['examples/nginx/README.md', '', 'sh', 'proxies.test.js, with nodes of its own'],
]

/** A shell with `repl` on its PATH. */
function shell(t, env = {}) {
  return new Shell(t, {PATH: dirname(REPL_BINARY) + delimiter + process.env.PATH, ...LONG_TIMEOUT_ENV, ...env})
}

/** Puts the binary where a build with this Cargo profile leaves it, as if the terminal's directory were a clone. */
function linkBuild(terminal, profile) {
  return terminal.run(`mkdir -p target/${profile} && ln -s '${REPL_BINARY}' target/${profile}/repl`)
}

/** The cluster as the node on this port sees it, or `undefined` while the node starts. */
async function clusterAt(port) {
  const response = await fetch(`http://127.0.0.1:${port}/cluster`).catch(() => undefined)
  return response?.ok ? response.json() : undefined
}

test('the first lines of the README log what is published', {skip}, async (t) => {
  const node = await Broker.start(t)
  const adapt = (code) => substitute(code, {7375: node.port})
  const page = await browse(t, `${node.url}/livez`)
  const output = []
  page.on('console', (message) => output.push(message.text()))
  await page.evaluate(`{${adapt(FIRST_LINES.subscribe)}; undefined}`)
  await until('a stream', async () => (await node.get('/streams')).streams.length > 0)
  await shell(t).run(adapt(FIRST_LINES.publish))
  await until('the message', () => output.includes('Hello'))
})

test('the live page of the README shows what is published', {skip: skip || skipWithout('python3')}, async (t) => {
  const node = await Broker.start(t)
  const port = await freePorts()
  const adapt = (commands) => substitute(commands, {7375: node.port, 8000: port, '/tmp/live': 'live'})
  const server = shell(t)
  server.start(adapt(LIVE_PAGE.serve))
  const url = `http://localhost:${port}`
  await until('a server', async () => (await fetch(url).catch(() => undefined))?.ok)
  const page = await browse(t, url)
  await shell(t).run(adapt(LIVE_PAGE.publish))
  await page.getByText('Hello, world').waitFor()
  await node.kill()
  await node.run()
  await node.publish('hello', {value: 'after the restart'})
  await page.getByText('after the restart').waitFor()
})

// Firefox closes an `EventSource` when the node is down. Chromium does so only after an error status.
test('the live page of the README reopens a closed stream after a pause, and shows each message once', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  await node.publish('hello', {value: 'first'})
  const page = await openPage(t)
  const rejectedAt = []
  const rejectOnce = () => page.route('**/sse?*', (route) => {
    rejectedAt.push(performance.now())
    return route.fulfill({status: 502, headers: {'Access-Control-Allow-Origin': '*'}})
  }, {times: 1})

  // Two streams fail before their first event.
  await rejectOnce()
  await rejectOnce()
  await page.setContent(substitute(/<pre>.*<\/script>/s.exec(LIVE_PAGE.serve)[0], {7375: node.port}))
  await page.getByText('first').waitFor()
  assert.ok(rejectedAt[1] - rejectedAt[0] > 2_000, `rejected at ${rejectedAt}`)

  await rejectOnce()
  await node.kill()
  await until('a rejected reconnection', () => rejectedAt.length === 3)
  await node.run()
  await node.publish('hello', {value: 'second'})
  await page.getByText('second').waitFor()
  assert.equal(await page.textContent('pre'), 'first\nsecond\n')
})

test("a page is signed in by its application's session, also after it is revalidated", {skip: skip || skipWithout('openssl')}, async (t) => {
  const [port, app] = [await freePorts(), await freePorts()]
  const adapt = (commands) => substitute(commands, {7375: port, 8000: app, 300: 3})
  const terminal = shell(t, {REPL_LISTEN: `127.0.0.1:${port}`})
  await terminal.run(`${adapt(SESSION.start).trimEnd()} >node.log 2>&1 &`)
  for (const url of [`http://127.0.0.1:${port}/readyz`, `http://127.0.0.1:${app}`]) {
    await until(url, async () => (await fetch(url).catch(() => undefined))?.ok)
  }
  const page = await browse(t, `http://127.0.0.1:${app}`)
  await terminal.run(adapt(SESSION.publish))
  await page.getByText('Only for Ada').waitFor()
  // `repl.auth` ends a stream whose credentials have to be checked again.
  await page.evaluate(`new Promise((resolve) => stream.addEventListener('repl.auth', () => resolve()))`)
  await terminal.run(adapt(SESSION.publish))
  await page.getByText('Only for AdaOnly for Ada', {exact: true}).waitFor()
  assert.equal((await fetch(`http://127.0.0.1:${port}/sse?topic=news:ada`)).status, 401)
})

test('the live page of the README outlasts the leader of three nodes', {skip: skip || skipWithout('python3')}, async (t) => {
  const firstPort = await freePorts(3)
  const pagePort = await freePorts()
  const secondPort = firstPort + 10
  const ports = {7365: firstPort, 7366: firstPort + 1, 7375: secondPort, 7385: firstPort + 20, 8000: pagePort}
  const adapt = (commands) => substitute(commands, {...ports, '/tmp/live': 'live'})

  const terminal = new Shell(t, LONG_TIMEOUT_ENV)
  await linkBuild(terminal, 'debug')
  await terminal.run(`export TMPDIR=$PWD\n${adapt(LOCAL_CLUSTER.start)}`)
  await until('two followers', async () => (await clusterAt(secondPort))?.nodes.filter(({role}) => role === 'follower').length === 2)

  shell(t).start(adapt(LIVE_PAGE.serve))
  const url = `http://localhost:${pagePort}`
  await until('a server', async () => (await fetch(url).catch(() => undefined))?.ok)
  const page = await browse(t, url)
  await shell(t).run(adapt(LIVE_PAGE.publish))
  await page.getByText('Hello, world').waitFor()

  await terminal.run('kill -9 $a')
  await until('a new leader', async () => (await clusterAt(secondPort))?.leader > 1)
  await shell(t).run(adapt(LIVE_PAGE.publish))
  await page.getByText('Hello, world Hello, world', {exact: true}).waitFor()

  await terminal.run('kill $b $c; wait $b $c')
})

test('the guides and the examples use the binary that is already built, and prefer the optimised one', async (t) => {
  const terminal = new Shell(t, {PROGRAM: '', CARGO_TARGET_DIR: ''})
  await terminal.run('mkdir -p examples/chat')
  await terminal.run(substitute(IN_CLONE.path, {'/path/to/repl': terminal.dir}))
  const findForExample = `(cd examples/chat; . '${ROOT.pathname}examples/support.sh'; need_program; echo "$program")`

  for (const profile of ['debug', 'release']) {
    await linkBuild(terminal, profile)
    const expected = `${terminal.dir}/target/${profile}/repl\n`
    assert.equal(await terminal.run('command -v repl'), expected)
    assert.equal(await terminal.run(findForExample), expected)
  }
})

test('the examples build the client only if its build is missing or stale', async (t) => {
  const terminal = new Shell(t)
  const npmCalls = () => terminal.run(`(cd ../../examples/chat; . '${ROOT.pathname}examples/support.sh'; npm() { echo "$*"; }; need_client)`)
  await terminal.run('mkdir -p examples/chat clients/ts/{src,dist,node_modules}; cd clients/ts')

  await terminal.run('touch -d 2020-01-01 src/index.ts src package-lock.json')
  assert.equal(await npmCalls(), 'ci --silent\nrun --silent build\n')

  await terminal.run('touch -d 2020-01-02 node_modules/.package-lock.json dist/index.js')
  assert.equal(await npmCalls(), '')

  await terminal.run('touch src/index.ts')
  assert.equal(await npmCalls(), 'run --silent build\n')

  await terminal.run('touch package-lock.json')
  assert.equal(await npmCalls(), 'ci --silent\nrun --silent build\n')
})

test('a development cluster has the policies of the settings file', {skip: skipWithout('openssl')}, async (t) => {
  const [port, terminal] = [await freePorts(3), shell(t)]
  writeFileSync(join(terminal.dir, 'repl.toml'), ONE_FILE.settings)
  // A kill would leave its nodes running.
  await terminal.run("trap 'kill $!; wait' EXIT")
  terminal.start(substitute(ONE_FILE.dev, {'repl dev': `repl dev --port ${port}`}))
  await until('three nodes', () => terminal.output.includes('node 3 is ready'))
  const list = `REPL_TOKEN=$(repl token create --admin) repl policy list --server http://127.0.0.1:${port}`
  assert.match(await terminal.run(list), /room:\*\ttrue\ttrue\t7d \(declared\)/)
  assert.match(await terminal.run(`${ONE_FILE.variable}repl config show --origin --config repl.toml`), /REPL_POLICIES/)
})

test('the development Mercure hub prints an .env, and its secret also works on a node', {skip: skipWithout('openssl')}, async (t) => {
  const [port, other] = [await freePorts(3), await freePorts()]
  const command = substitute(HUB.dev, {'repl dev': `exec '${REPL_BINARY}' dev --port ${port}`})
  const cluster = spawn('bash', ['-ec', command], {env: {...process.env, ...LONG_TIMEOUT_ENV}, stdio: ['pipe', 'pipe', 'inherit']})
  t.after(() => cluster.kill())
  let output = ''
  cluster.stdout.setEncoding('utf8').on('data', (text) => (output += text))
  await until('three voters', () => output.includes('node 3 is a voter'))
  const [subscriber, terminal] = [shell(t), shell(t)]
  subscriber.start(substitute(HUB.subscribe, {7375: port}))
  await until('a stream', () => subscriber.output.startsWith(':'))
  await terminal.run(output.match(/^MERCURE_.*$/gm).join('\n'))
  const id = await terminal.run(HUB.publish)
  await until('the update', () => subscriber.output.includes(`id: ${id}\ndata: Hello\n`))

  terminal.start(substitute(HUB.serve, {'0.0.0.0:7375': `127.0.0.1:${other} --mercure-legacy-tokens`}))
  await until('a node', async () => (await fetch(`http://127.0.0.1:${other}/readyz`).catch(() => undefined))?.ok)
  assert.match(await terminal.run(`MERCURE_URL=http://127.0.0.1:${other}/.well-known/mercure\n${HUB.publish}`), /urn:uuid:/)
})

test('the TypeScript client snippet publishes and receives, with tokens', {skip: skipWithout('openssl')}, async (t) => {
  const port = await freePorts()
  const terminal = shell(t, {REPL_LISTEN: `127.0.0.1:${port}`})
  await terminal.run(`{ ${CLIENT_SNIPPET.start}} >node.log 2>&1`)
  const env = {REPL_TOKEN_SECRET: (await terminal.run('printenv REPL_TOKEN_SECRET')).trim()}
  await until('a node', async () => (await fetch(`http://127.0.0.1:${port}/readyz`).catch(() => undefined))?.ok)
  assert.equal((await fetch(`http://127.0.0.1:${port}/sse?topic=user:ada`)).status, 401)
  const client = spawn('node', ['--input-type=module'], {cwd: new URL('clients/ts', ROOT), env: {...process.env, ...env}, stdio: ['pipe', 'pipe', 'inherit']})
  t.after(() => client.kill('SIGKILL'))
  let output = ''
  client.stdout.setEncoding('utf8').on('data', (text) => (output += text))
  client.stdin.end(substitute(CLIENT_SNIPPET.program, {7375: port}))
  await until('the message', () => output === 'Your order is paid\n')
})

test('the commands to publish and subscribe do what their page says', async (t) => {
  const node = await Broker.start(t)
  const adapt = (commands) => substitute(commands, {7375: node.port})
  const subscriber = shell(t)
  subscriber.start(adapt(TOUR.subscribe))
  await until('a stream', () => subscriber.output.includes('repl.ready'))

  const terminal = shell(t, {REPL_SERVER: node.url, XDG_CONFIG_HOME: subscriber.dir})
  const created = await terminal.run(adapt(TOUR.create))
  await until('the message', () => subscriber.output.includes('"value":"world"'))
  assert.match(created, /"value":"world"/)
  const [, received] = /^data: (.*"value".*)$/m.exec(subscriber.output)
  assert.deepEqual(Object.keys(JSON.parse(received)), Object.keys(JSON.parse(TOUR.message)))

  const ids = [...(await terminal.run(adapt(TOUR.repeat))).matchAll(/"id":"([^"]+)"/g)].map(([, id]) => id)
  assert.equal(ids.length, 2)
  assert.equal(ids[0], ids[1])

  assert.match(await terminal.run(adapt(TOUR.batch)), /"value":2,.*"value":1,/s)
  assert.equal((await node.get('/topics/hello')).messages, 4)

  const compressed = shell(t)
  compressed.start(`${adapt(TOUR.compressedStream).trim()} --include`)
  await until('a replay', () => /content-encoding: gzip.*"value":"world".*repl\.ready/s.test(compressed.output))
  assert.match(await terminal.run(`${adapt(TOUR.compressedPage).trim()} --include`), /content-encoding: gzip.*"value":"world"/s)

  const result = await terminal.run(TOUR.program)
  assert.match(result, /hello.*from the command line.*100/s)
  assert.equal((await node.get('/topics/hello')).messages, 4 + 1 + 100)

  assert.match(await terminal.run(adapt(TOUR.end)), /"end":true}\n\nevent: repl.end\nid: .*\ndata: {"topic":"answers:1"}/)
  assert.match(await terminal.run(TOUR.policy), /orders:7\t1\t.*\t1 message, 16MiB, 365d, expires after 90d/)

  const other = await Broker.start(t)
  await other.create('hello')
  await terminal.run(`repl context add other --server ${other.url}`)
  await terminal.run(substitute(TOUR.copy, {orders: 'hello'}))
  assert.equal((await other.get('/topics/hello')).messages, 4 + 1 + 100)
  assert.match(await terminal.run(adapt(TOUR.retention)), /"maxMessages":100,"maxBytes":1000000,"maxAgeSeconds":3600/)
  assert.match(await terminal.run(adapt(TOUR.many)), /"messages":\[\{"topic":"hello",.*\{"topic":"audit",/)
  assert.match(await terminal.run(adapt(TOUR.separate)), /"results":\[\{"messages":\[.*\]\},\{"messages":\[/)
})

test('the browser snippet does what its page says', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('hello')
  const page = await browse(t, `${node.url}/livez`)
  const output = []
  page.on('console', (message) => output.push(message.text()))
  await page.evaluate(`(async () => {${PAGE.lines}})()`)
  await until('the message', () => output.some((text) => text.endsWith('from a browser')))
  await until('the end of the history', () => output.includes('up to date'))
  await node.kill()
  await until('the disconnect message', () => output.includes('disconnected, retrying'))
  await node.run()
  await node.publish('hello', {value: 'after the restart'})
  await until('the next message', () => output.some((text) => text.endsWith('after the restart')))
})

test('the commands for a cluster do what their page says', async (t) => {
  const ports = [await freePorts(), await freePorts(), await freePorts()]
  const numbers = {7375: ports[0], 7376: ports[0] + 1, 7385: ports[1], 7395: ports[2]}
  const adapt = (commands) => substitute(commands, numbers)
  // The first node listens where it does by default.
  const terminal = shell(t, {REPL_LISTEN: `127.0.0.1:${ports[0]}`})
  await terminal.run(adapt(THREE_NODES.start))
  const members = async (port, select) => (await clusterAt(port))?.nodes.map(select).sort().join()
  await until('three voters', async () => (await members(ports[2], ({role}) => role)) === 'follower,follower,leader')
  await terminal.run(adapt(THREE_NODES.status))

  // The status of peers can be up to a second stale.
  await until('the second to see the others', async () => (await members(ports[1], ({state}) => state)) === 'up,up,up')
  assert.match(await terminal.run(THREE_NODES.admin), /3 of 3 voters are up.*node \d is the leader/s)
})

test('the commands for several machines form a cluster that outlasts its leader', {skip: skipWithout('openssl')}, async (t) => {
  const port = await freePorts()
  const adapt = (commands) => substitute(commands, {'10.0.0.': '127.0.0.', 7375: port, 7376: port + 1})
  const starts = adapt(MACHINES.start).trim().split('\n')
  const machines = starts.map(() => shell(t))
  const [first, ...others] = machines

  await first.run(MACHINES.secrets)
  for (const machine of others) await machine.run(`cp '${first.dir}'/*-secret .`)
  for (const [n, machine] of machines.entries()) await machine.run(starts[n])
  await until('three voters', async () => (await first.run('repl cluster status || true')).includes('3 of 3 voters are up'))

  assert.match(await first.run(adapt(MACHINES.failover)), /before.*\n.*after.*\n$/)

  await first.run(starts[0])
  const read = `repl sub hello --tail 2 --exit-at-ready --server http://127.0.0.1:${port} || true`
  await until('the first node to catch up', async () => /before.*\n.*after/.test(await first.run(read)))
})

test('the commands for tokens do what their page says', async (t) => {
  const port = await freePorts()
  const adapt = (commands) => substitute(commands, {7375: port})
  const [ada, bob] = [shell(t, {REPL_LISTEN: `127.0.0.1:${port}`}), shell(t)]
  ada.start(adapt(AUTH.start))
  await until('a stream', () => ada.output.includes('repl.ready'))
  await bob.run(`cd ${ada.dir}; ${adapt(AUTH.write)}`)
  await until('the message', () => ada.output.includes('"value":"hello, Ada"'))

  const [, claims] = /^ey[^.]+\.([^.]+)\./m.exec(await ada.run('echo "$ADA"'))
  const {sub, repl} = JSON.parse(Buffer.from(claims, 'base64url'))
  const shown = JSON.parse(AUTH.claims)
  assert.deepEqual({sub, repl: {manage: [], admin: false, ...repl}}, {sub: shown.sub, repl: shown.repl})
  const stream = `http://127.0.0.1:${port}/sse?topic=inbox:ada`
  assert.equal((await fetch(stream)).status, 401)

  const [, ticket] = /"ticket":"([^"]+)"/.exec(await ada.run(adapt(AUTH.ticket)))
  const opened = await fetch(`${stream}&ticket=${ticket}`)
  await opened.body.cancel()
  assert.equal(opened.status, 200)

  await ada.run(adapt(AUTH.revoke))
  const publish = adapt(AUTH.write).trim().replace(/^.*\n/, '')
  assert.match(await bob.run(`${publish} || true`), /"code":"invalid-token"/)

  await ada.run(`export REPL_SERVER=${adapt('http://127.0.0.1:7375')}`)
  assert.match(await ada.run(AUTH.list), /^bob\t/m)
  await ada.run(AUTH.lift)
  assert.match(await bob.run(publish), /"value":"hello, Ada"/)
})

test('the commands for certificates do what the page on security says', async (t) => {
  const port = await freePorts()
  const terminal = shell(t, {REPL_LISTEN: `127.0.0.1:${port}`})
  await terminal.run(substitute(PRODUCTION.keys, {'10.0.0.': '127.0.0.'}))
  await terminal.run(TLS.serve)
  const result = await terminal.run(substitute(TLS.request, {7375: port}))
  assert.match(result, /"ready".*TOPIC\tMESSAGES/s)
})

test('the commands for settings do what their page says', async (t) => {
  assert.match(await shell(t).run(CONFIGURED.commands), /can start with these settings.*data-dir/s)
})

test('the commands for presence do what its page says', async (t) => {
  const node = await Broker.start(t)
  const [create, read, members, watch] = substitute(PRESENCE.commands, {7375: node.port}).trim().split('\n')
  const terminal = shell(t)
  await terminal.run(create)
  await terminal.run(read)
  await until('a member', async () => (await terminal.run(members)).includes('"count":1,"members":[{"id":"ada"'))
  const watcher = shell(t)
  watcher.start(watch)
  await until('the member list', () => /event: repl.presence\n.*\ndata: .*"members":\[\{"id":"ada"/.test(watcher.output))

  await terminal.run(substitute(PRESENCE.log, {7375: node.port}))
  await node.create('job:7')
  const viewer = await fetch(`${node.url}/sse?topic=job:7&as=bob`)
  await until('a join', async () => (await node.get('/topics/comings')).messages === 1)
  const {messages} = await node.get('/topics/comings/messages')
  assert.deepEqual(Object.keys(messages[0].value.changes[0]), Object.keys(JSON.parse(PRESENCE.change).changes[0]))
  await viewer.body.cancel()
})

test('the client in the protocol docs fails over between nodes and misses nothing', async (t) => {
  const nodes = await startCluster(t)
  await nodes[0].create('hello')
  const ports = Object.fromEntries([7375, 7385, 7395].map((port, n) => [port, nodes[n].port]))
  const reader = spawn('node', ['--input-type=module'], {stdio: ['pipe', 'pipe', 'inherit']})
  t.after(() => reader.kill('SIGKILL'))
  let output = ''
  reader.stdout.setEncoding('utf8').on('data', (text) => (output += text))
  reader.stdin.end(substitute(READER.program, ports))
  const expected = []
  const publish = async (node) => {
    const {id, value} = await node.publish('hello', {value: expected.length}, {'Idempotency-Key': `key-${expected.length}`})
    expected.push(`${id} ${value}`)
    await until('the message', () => output.includes(`${id} `))
  }
  await publish(nodes[0])
  for (const [n, node] of nodes.entries()) {
    await node.kill()
    await publish(nodes[(n + 1) % nodes.length])
    await node.run()
  }
  assert.deepEqual(output.trim().split('\n').filter((line) => !line.startsWith('disconnected')), expected)
})

test('the example page shows messages in every window, keeps a text that it fails to send, and comes back after a restart', {skip}, async (t) => {
  const node = await Broker.start(t)
  const file = new URL('examples/eventsource/index.html', ROOT)
  const windows = await Promise.all([1, 2].map(() => openPage(t, {file, query: `?broker=${node.url}`})))
  const [ada, bob] = windows
  const send = async (page, text) => {
    await page.getByLabel('Message').fill(text)
    await page.getByRole('button').dblclick()
  }
  const allShow = (...lines) => Promise.all(windows.map((page) => untilEqual('the messages', () => page.locator('li').allTextContents(), lines)))
  await send(ada, 'hello')
  await allShow('hello')
  await send(bob, '<b>hello</b> yourself')
  await allShow('hello', '<b>hello</b> yourself')

  await node.kill()
  for (const page of windows) await page.getByText('Disconnected').waitFor()
  await send(ada, 'still there')
  await ada.getByText('Sending failed').waitFor()
  await node.run()
  await ada.getByRole('button').click()
  await allShow('hello', '<b>hello</b> yourself', 'still there')
  await ada.getByText('Connected', {exact: true}).waitFor()
  await untilEqual('the field', () => ada.getByLabel('Message').inputValue(), '')
})

test('the EventSource example is served as its README says', {skip: skipWithout('python3')}, async (t) => {
  const port = await freePorts()
  const terminal = shell(t)
  await terminal.run(`cd '${ROOT.pathname}'`)
  terminal.start(substitute(SERVED.serve, {8000: port}))
  const file = readFileSync(new URL('examples/eventsource/index.html', ROOT), 'utf8')
  await until('the page', async () => (await fetch(`http://localhost:${port}/`).then((response) => response.text(), () => '')) === file)
})

for (const [name, {run, readyText = 'node 3 is a voter'}] of Object.entries(EXAMPLES)) {
  test(`examples/${name} starts, with three nodes, and stops on a keypress`, async (t) => {
    const dir = mkdtempSync(join(tmpdir(), 'repl-example-'))
    const port = await freePorts(3)
    const page = await freePorts()
    const env = {...process.env, ...LONG_TIMEOUT_ENV, PROGRAM: REPL_BINARY, BROKER_PORT: String(port), PORT: String(page), TMPDIR: dir}
    // npm would leave its compile cache in that folder.
    env.NODE_DISABLE_COMPILE_CACHE = '1'
    const example = spawn('bash', ['-ec', run], {
      cwd: new URL(`examples/${name}`, ROOT),
      env,
      stdio: ['pipe', 'pipe', 'inherit'],
      detached: true,
    })
    const closed = once(example, 'close')
    t.after(() => {
      // Includes the processes that it has started.
      if (example.exitCode === null) process.kill(-example.pid, 'SIGKILL')
      rmSync(dir, {recursive: true})
    })
    let output = ''
    example.stdout.setEncoding('utf8').on('data', (text) => (output += text))
    await until('three nodes', () => output.includes(readyText))
    await until('the page', async () => (await fetch(`http://localhost:${page}/`).catch(() => undefined))?.ok)
    example.stdin.write('q')
    assert.deepEqual(await closed, [0, null])
    assert.deepEqual(readdirSync(dir), [])
  })
}

test('every block of every page is run here or elsewhere, or the reason why not is given', () => {
  const paths = execFileSync('git', ['-c', 'safe.directory=*', 'ls-files', '*.md'], {cwd: ROOT, encoding: 'utf8'})
  const used = new Set()
  for (const page of paths.trim().split('\n').map(Document.of)) {
    for (const {section, language, line, text} of page.unusedBlocks()) {
      const row = ELSEWHERE.find(
        ([path, where, kind]) => path === page.path && (where ?? section) === section && kind === language,
      )
      assert.ok(row, `${page.path}:${line}: no test runs this`)
      used.add(row)
      // At least check the syntax of what isn't run.
      if (language === 'sh') execFileSync('bash', ['-n'], {input: text})
    }
  }
  assert.deepEqual(ELSEWHERE.filter((row) => !used.has(row)), [])
})
