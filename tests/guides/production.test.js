import assert from 'node:assert/strict'
import {execFile, execFileSync, spawn} from 'node:child_process'
import {readFileSync} from 'node:fs'
import {delimiter, dirname, join} from 'node:path'
import {promisify} from 'node:util'

import {LONG_TIMEOUT_ENV, REPL_BINARY} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {browse} from '../browser/support/page.js'
import {configurationOf, PROXIES, runProxy, skipWithout} from '../browser/support/proxy.js'
import {Shell} from '../browser/support/shell.js'
import {until, untilEqual, WAIT_TIMEOUT_MS} from '../browser/support/until.js'
import {Application} from './support/application.js'
import {testInOwnNetwork} from './support/network.js'
import {LINK_CLIENT, PYTHON_CLIENT} from './support/packages.js'
import {Postgres} from './support/postgres.js'

const GUIDE = Document.of('docs/production.md')
const STEPS = {
  ...GUIDE.codeBlocks('Make the keys', 'sh', 'keys'),
  ...GUIDE.codeBlocks('Write the settings', 'sh', 'file', 'variables'),
  ...GUIDE.codeBlocks('Add the outbox and the webhook', 'sh', 'outboxAndWebhook'),
  ...GUIDE.codeBlocks('Start the nodes', 'sh', 'start', 'publish'),
  ...GUIDE.codeBlocks('Connect your backend', 'sh', 'node', 'python'),
  ...GUIDE.codeBlocks('Connect your backend', 'sql', 'insert'),
  ...GUIDE.codeBlocks('Connect a page', 'js', 'page'),
  ...GUIDE.codeBlocks('Roll out a change', 'sh', 'restart'),
  ...GUIDE.codeBlocks('Monitor them', 'sh', 'monitor'),
  ...GUIDE.codeBlocks('Back them up', 'sh', 'backup'),
  ...GUIDE.codeBlocks('Develop and test with the same file', 'sh', 'dev'),
  ...GUIDE.codeBlocks('Develop and test with the same file', 'js', 'testBroker'),
  ...GUIDE.codeBlocks('On a platform', 'sh', 'platform'),
}
const PROXY_DIFFS = GUIDE.codeBlocks('Put a proxy in front', 'diff', ...Object.keys(PROXIES))

const HOSTS = ['10.0.0.1', '10.0.0.2', '10.0.0.3']
const PROXY_HOST = '10.0.0.10'

const LACKS = ['BROWSER', 'PACKAGES', 'POSTGRES', 'PYTHON_313', 'SDKS'].map((name) => process.env[`NO_${name}`])
const OPTIONS = {addresses: [...HOSTS, PROXY_HOST], skip: [...LACKS, ...Object.keys(PROXIES).map(skipWithout)].find(Boolean) ?? false}

const ENV = {...LONG_TIMEOUT_ENV, PATH: dirname(REPL_BINARY) + delimiter + process.env.PATH, REPL_DRAIN_WINDOW: '1s'}

/** Does for the node at `$host` what its unit says. A restart returns when the node is ready. */
const SYSTEMCTL = `systemctl() {
  if [ $1 = restart ]; then kill $(<$host/pid); wait $(<$host/pid); fi
  (set -a; . $host/repl.env; SSL_CERT_FILE=events.pem exec repl --config $host/repl.toml --data-dir $host/data) >>$host/log 2>&1 &
  echo $! >$host/pid
  if [ $1 = restart ]; then curl --retry ${WAIT_TIMEOUT_MS / 1000} --retry-delay 1 --retry-connrefused http://$host:7377/readyz; fi
}`

/** With the client and its dependencies, which are pure Python. */
const PYTHON = `python3() { PYTHONPATH=${PYTHON_CLIENT}:$(echo "$SDKS_VENV"/lib/*/site-packages) "$PYTHON_313" "$@"; }`

/** Stands for the certificate of a public authority. */
const PUBLIC_CERTIFICATE = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
  -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE -keyout events.key -out events.pem
cat events.key >>events.pem`

testInOwnNetwork('the page on production leads from the first key to Chromium behind each proxy, and through a rollout', OPTIONS, async (t) => {
  const {terminal, application, insert} = await prepare(t)
  for (const host of HOSTS) await terminal.run(onMachine(host, STEPS.start))
  await terminal.run(STEPS.publish)
  const ports = await Promise.all(Object.keys(PROXIES).map((name) => startVerifyingProxy(t, name, terminal.dir)))

  application.token = (await terminal.run(STEPS.node)).trim()
  const pages = await openPages(t, ports)
  await terminal.run(STEPS.python)
  await insert('shipped')
  const values = ['placed', 'paid', 'shipped']
  await untilDelivered(values, pages, application)
  await untilEqual("the browser's address", () => addressesOfAda(terminal, HOSTS.map((host) => `https://${host}:7375`)), ports.map(() => '127.0.0.1'))

  const policies = () => terminal.run('repl policy list --ca-file ca.pem')
  for (const host of HOSTS) {
    assert.match(await policies(), /30d/)
    let isRestarting = true
    const restart = terminal.run(onMachine(host, `sed -i s/30d/90d/ /etc/repl/repl.toml\n${STEPS.restart}`))
    const write = async () => {
      while (isRestarting) {
        values.push(`row-${values.length}`)
        await insert(values.at(-1))
        await until('the row', () => application.posted.length === values.length)
      }
    }
    await Promise.all([restart.finally(() => (isRestarting = false)), write()])
  }
  await untilDelivered(values, pages, application)
  await until('the new policy', async () => (await policies()).includes('90d'))

  await until('a healthy cluster', async () => /\bOK\b/.test(await terminal.run(`(unset REPL_TOKEN\n${STEPS.monitor}) || true`)))
  assert.match(await terminal.run('cat metrics.txt'), /^repl_voters 3$/m)
  assert.match(await terminal.run(onMachine(HOSTS[0], `REPL_DATA_DIR=$host/data ${STEPS.backup}`)), /saved 2 topics/)
  const restored = await terminal.run("(set -a; . $host/repl.env; repl backup restore repl.backup --config repl.toml --data-dir 'new data')")
  assert.match(restored, /\n {2}repl --data-dir 'new data' --config repl.toml\n/)
})

testInOwnNetwork("production's settings file gives its policy to `repl dev` and to the test broker", {addresses: [], skip: false}, async (t) => {
  const terminal = new Shell(t, ENV)
  await terminal.run(LINK_CLIENT + STEPS.file)
  const dev = spawn('bash', ['-c', `exec ${STEPS.dev}`], {cwd: terminal.dir, env: {...process.env, ...ENV}, stdio: ['pipe', 'ignore', 'inherit']})
  t.after(() => dev.kill())
  await until('the third node', async () => (await fetch('http://127.0.0.1:7395/readyz')).ok)
  const program = `${STEPS.testBroker}
    import {createClient} from '@repl-broker/client'
    import {signToken} from '@repl-broker/client/server'

    for (const options of [{url: 'http://127.0.0.1:7395'}, {url: broker.url, token: () => signToken(broker.secret, {publish: '**'})}]) {
      for (const topic of ['orders:ada', 'other']) {
        console.log(await createClient(options).publish(topic, 1).then(() => 'stored', ({code}) => code))
      }
    }`
  assert.equal(await terminal.run(`node --input-type=module <<'END'\n${program}\nEND`), 'stored\ntopic-not-found\n'.repeat(2))
})

testInOwnNetwork('on a platform, a node with secrets in variables and one volume serves a page through a deployment', OPTIONS, async (t) => {
  const {terminal, application, insert} = await prepare(t)
  await terminal.run(`mkdir -p volume/lost+found
    export REPL_TOKEN_SECRET=$(<token-secret) REPL_OUTBOX_URL=$OUTBOX_URL REPL_WEBHOOK_SECRET=$(<webhook-secret) SSL_CERT_FILE=events.pem
    export $(grep -E 'OUTBOX_TABLE|WEBHOOK_(URL|MATCH)' ${HOSTS[0]}/repl.env)`)
  const {port, wrap} = PROXIES.caddy
  const start = substitute(STEPS.platform, {'/volume': 'volume', 'events.example': `localhost:${port}`, 'https://app.example': Application.URL})
  // Each deployment has another address and port.
  const router = `localhost:${port} {
    tls ${terminal.dir}/events.pem ${terminal.dir}/events.pem
    reverse_proxy ${HOSTS[0]}:3000 ${HOSTS[1]}:4000 {
      lb_try_duration 1s
    }
  }`
  terminal.start(`PORT=3000\n${start}`)
  await runProxy(t, 'caddy', wrap(router), async () => (await readiness(port, terminal.dir)) === 200)
  application.token = /^ey.*/m.exec(await terminal.run('repl token create --subject ada --subscribe orders:ada'))[0]
  const pages = await openPages(t, [port])
  await insert('before')
  await untilDelivered(['before'], pages, application)
  assert.deepEqual(await addressesOfAda(terminal, [`http://${HOSTS[0]}:3000`]), ['127.0.0.1'])

  await terminal.run('kill $!; wait $!')
  await insert('meanwhile')
  terminal.start(`PORT=4000\n${start}`)
  await untilDelivered(['before', 'meanwhile'], pages, application)
  assert.match(await terminal.run(`curl --oauth2-bearer ${application.token} http://${HOSTS[1]}:4000/topics/orders:ada/messages`), /"before"/)
})

/** Follows the page up to the start of the nodes, with a database and an application beside it. */
async function prepare(t) {
  // Connections to the nodes come from the proxy's address.
  for (const host of HOSTS) execFileSync('ip', `route replace table local local ${host} dev lo src ${PROXY_HOST}`.split(' '))
  const postgres = await Postgres.start(t)
  await postgres.query("create role app; create role broker login password 'secret'")
  const OUTBOX_URL = `postgresql://broker:secret@127.0.0.1:${postgres.port}/postgres`
  const terminal = new Shell(t, {...ENV, ...postgres.env, DATABASE_URL: 'postgresql:///postgres', OUTBOX_URL})
  await terminal.run([SYSTEMCTL, PYTHON, LINK_CLIENT, PUBLIC_CERTIFICATE].join('\n'))
  await terminal.run(adapt(STEPS.keys + STEPS.file + STEPS.variables + STEPS.outboxAndWebhook))
  const read = (file) => readFileSync(join(terminal.dir, file), 'utf8').trim()
  const application = await Application.start(t, {pem: read('events.pem'), webhookSecret: read('webhook-secret')})
  const insert = (value) => postgres.query(`set role app; ${substitute(STEPS.insert, {shipped: value})}`)
  return {terminal, application, insert}
}

/** Each machine has a folder in place of /etc/repl. */
function adapt(commands) {
  return substitute(commands, {'/etc/repl': '$host', '/var/backups': '.', 'https://app.example': Application.URL})
}

function onMachine(host, commands) {
  return `host=${host}\n${adapt(commands)}`
}

/** Starts a proxy as the page says, and returns its port. Checks that it refuses the nodes if it trusts another authority. */
async function startVerifyingProxy(t, name, dir) {
  const {port, wrap} = PROXIES[name]
  const settings = configurationOf(name, PROXY_DIFFS[name])
  const configure = (port, authority) =>
    wrap(substitute(settings, {443: port, 'events.example': 'localhost', '/etc/ssl/repl-ca.pem': join(dir, authority), '/etc/ssl': dir}))
  await runProxy(t, name, configure(port, 'ca.pem'), async () => (await readiness(port, dir)) === 200)

  const otherPort = port + 10
  let status
  await runProxy(t, name, configure(otherPort, 'events.pem'), async () => (status = await readiness(otherPort, dir)))
  assert.ok([502, 503].includes(status), `${name} answers ${status} for nodes that it can't verify`)
  return port
}

/** The status of /readyz at a proxy, or 0 without a response. */
async function readiness(port, dir) {
  const args = ['--cacert', join(dir, 'events.pem'), '--output', '/dev/null', '--write-out', '%{http_code}', `https://localhost:${port}/readyz`]
  return promisify(execFile)('curl', args).then(({stdout}) => Number(stdout), () => 0)
}

/** Opens a tab for the proxy at each port. */
async function openPages(t, ports) {
  const context = (await browse(t, 'about:blank', {ignoreHTTPSErrors: true})).context()
  return Promise.all(ports.map(async (port) => {
    const page = await context.newPage()
    await page.goto(Application.URL)
    await page.addScriptTag({type: 'module', content: substitute(STEPS.page, {'events.example': `localhost:${port}`})})
    return page
  }))
}

/** Waits until the pages and the webhook have exactly these values, in order. */
async function untilDelivered(values, pages, application) {
  for (const page of pages) await untilEqual('the page', () => page.textContent('body'), `${values.join(' ')} `)
  await untilEqual('the webhook', () => application.posted, values)
}

/** The addresses that these nodes show for her streams. */
async function addressesOfAda(terminal, urls) {
  const addresses = []
  for (const url of urls) {
    await terminal.run(`curl --cacert ca.pem --oauth2-bearer $(repl token create --secret-file token-secret --admin) ${url}/streams >streams.json`)
    const {streams} = JSON.parse(readFileSync(join(terminal.dir, 'streams.json'), 'utf8'))
    addresses.push(...streams.filter(({user}) => user === 'ada').map(({address}) => address))
  }
  // Caddy also listens on IPv6, which the browser prefers.
  return addresses.map((address) => address.replace('::1', '127.0.0.1'))
}
