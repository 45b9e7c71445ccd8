import assert from 'node:assert/strict'
import {execFile, spawn} from 'node:child_process'
import {readFileSync} from 'node:fs'
import {join} from 'node:path'
import {promisify} from 'node:util'

import {Document, substitute} from '../browser/support/document.js'
import {browse} from '../browser/support/page.js'
import {configurationOf, PROXIES, runProxy, skipWithout} from '../browser/support/proxy.js'
import {Shell} from '../browser/support/shell.js'
import {until, untilEqual} from '../browser/support/until.js'
import {Application} from './support/application.js'
import {APPLICATION_HOST, startMachine, startWorkstation} from './support/machines.js'
import {testInOwnNetwork} from './support/network.js'
import {LINK_CLIENT, PYTHON_CLIENT} from './support/packages.js'
import {Postgres} from './support/postgres.js'
import {ENV, GUIDE, HOSTS, SETUP, startNodes, untilHealthy} from './support/production.js'

const STEPS = {
  ...SETUP,
  ...GUIDE.codeBlocks('Connect your backend', 'sh', 'node', 'python'),
  ...GUIDE.codeBlocks('Connect a page', 'js', 'page'),
  ...GUIDE.codeBlocks('Add the outbox and the webhook', 'sh', 'outboxAndWebhook'),
  ...GUIDE.codeBlocks('Add the outbox and the webhook', 'sql', 'insert'),
  ...GUIDE.codeBlocks('On a platform', 'sh', 'platform'),
  ...Document.of('docs/upgrading.md').codeBlocks('Rolling restart', 'sh', 'restart'),
  ...Document.of('docs/reference/operations.md').codeBlocks("A message didn't arrive", 'sh', 'lookUp'),
}
const PROXY_DIFFS = GUIDE.codeBlocks('Put a proxy in front', 'diff', ...Object.keys(PROXIES))

const LACKS = ['BROWSER', 'PACKAGES', 'POSTGRES', 'PYTHON', 'SDKS'].map((name) => process.env[`NO_${name}`])
const OPTIONS = {addresses: [], skip: [...LACKS, ...Object.keys(PROXIES).map(skipWithout)].find(Boolean) ?? false}

/** With the client and its dependencies, which are pure Python. */
const PYTHON = `python3() { PYTHONPATH=${PYTHON_CLIENT}:$(echo "$SDKS_VENV"/lib/*/site-packages) command python3 "$@"; }`

testInOwnNetwork('the page on production leads from the first key to Chromium behind each proxy, and through a rollout', OPTIONS, async (t) => {
  const {terminal, application, insert} = await prepare(t)
  const machines = await startNodes(t, terminal, {REPL_AUTH_URL: `${Application.URL}/auth`})
  await terminal.run(`${STEPS.publish}cp ca.pem /etc/ssl/repl-ca.pem`)
  const ports = await Promise.all(Object.keys(PROXIES).map((name) => startVerifyingProxy(t, name)))
  for (const port of ports) await checkSession(terminal, application, port)

  application.token = (await terminal.run(STEPS.node)).trim()
  const pages = await openPages(t, ports)
  await terminal.run(STEPS.python)
  const values = ['placed', 'paid']
  await untilShown(values, pages)
  assert.match(await terminal.run(`(${STEPS.lookUp})`), /^Sent/m)
  await untilEqual("the browser's address", () => addressesOfAda(terminal, HOSTS.map((host) => `https://${host}:7375`)), ports.map(() => '127.0.0.1'))

  await addOutboxAndWebhook(terminal, application)
  for (const machine of machines) await machine.run(STEPS.restart)
  values.push('shipped')
  await insert('shipped')
  await until('the first row', () => application.posted.includes('shipped'))

  const policies = () => terminal.run('repl policy list --ca-file ca.pem')
  for (const machine of machines) {
    assert.match(await policies(), /30d/)
    let isRestarting = true
    const restart = machine.run(`sed -i s/30d/90d/ repl.toml\n${STEPS.restart}`)
    const write = async () => {
      while (isRestarting) {
        values.push(`row-${values.length}`)
        await insert(values.at(-1))
        await until('the row', () => application.posted.includes(values.at(-1)))
      }
    }
    await Promise.all([restart.finally(() => (isRestarting = false)), write()])
  }
  await untilShown(values, pages)
  assert.deepEqual(application.posted, values.slice(values.indexOf('shipped')))
  await until('the new policy', async () => (await policies()).includes('90d'))
  await untilHealthy(terminal)
})

testInOwnNetwork("production's settings file gives its policy to `repl dev` and to the test broker", {addresses: [], skip: false}, async (t) => {
  const terminal = new Shell(t, ENV)
  await terminal.run(LINK_CLIENT + STEPS.file)
  const dev = spawn('repl', ['dev', '--config', 'repl.toml'], {cwd: terminal.dir, env: {...process.env, ...ENV}, stdio: ['pipe', 'ignore', 'inherit']})
  t.after(() => dev.kill())
  await until('the third node', async () => (await fetch('http://127.0.0.1:7395/readyz')).ok)
  const program = `import {createClient} from '@repl-broker/client'
    import {signToken} from '@repl-broker/client/server'
    import {startBroker} from '@repl-broker/client/testing'

    const broker = await startBroker({config: 'repl.toml'})
    for (const options of [{url: 'http://127.0.0.1:7395'}, {url: broker.url, token: () => signToken(broker.secret, {service: true, publish: '**'})}]) {
      for (const topic of ['orders:ada', 'other']) {
        console.log(await createClient(options).publish(topic, 1).then(() => 'stored', ({code}) => code))
      }
    }`
  assert.equal(await terminal.run(`node --input-type=module <<'END'\n${program}\nEND`), 'stored\ntopic-not-found\n'.repeat(2))
})

testInOwnNetwork('on a platform, a node with secrets in variables and one volume serves a page through a deployment', OPTIONS, async (t) => {
  const {terminal, application, insert} = await prepare(t)
  await addOutboxAndWebhook(terminal, application)
  const container = await startMachine(t, terminal, HOSTS[0])
  await container.run(`mount -t tmpfs tmpfs /mnt; mkdir /mnt/lost+found; cd '${terminal.dir}'
    export REPL_TOKEN_SECRET=$(<token-secret) REPL_OUTBOX_URL=$(<outbox-url) REPL_WEBHOOK_SECRET=$(<webhook-secret) REPL_DRAIN_WINDOW=1s
    export $(grep -E 'OUTBOX_TABLE|WEBHOOK_(URL|MATCH)' ${HOSTS[0]}/repl.env)
    ip address add ${HOSTS[1]}/24 dev eth0`)
  const {port, wrap} = PROXIES.caddy
  const start = substitute(STEPS.platform, {'events.example': `events.example:${port}`})
  // Each deployment has another address and port.
  const router = `events.example:${port} {
    tls /etc/ssl/events.pem /etc/ssl/events.pem
    reverse_proxy ${HOSTS[0]}:3000 ${HOSTS[1]}:4000 {
      lb_try_duration 1s
    }
  }`
  container.start(`PORT=3000\n${start}`)
  await runProxy(t, 'caddy', wrap(router), async () => (await readiness(port)) === 200)
  application.token = /^ey.*/m.exec(await container.run('repl token create --subject ada --subscribe orders:ada'))[0]
  const pages = await openPages(t, [port])
  await insert('before')
  await untilDelivered(['before'], pages, application)
  assert.deepEqual(await addressesOfAda(terminal, [`http://${HOSTS[0]}:3000`]), ['127.0.0.1'])

  await container.run('kill $!; wait $!')
  await insert('meanwhile')
  container.start(`PORT=4000\n${start}`)
  await untilDelivered(['before', 'meanwhile'], pages, application)
  assert.match(await terminal.run(`curl --oauth2-bearer ${application.token} http://${HOSTS[1]}:4000/topics/orders:ada/messages`), /"before"/)
})

/** Follows the page up to the start of the nodes, with a database and an application beside it. */
async function prepare(t) {
  const terminal = await startWorkstation(t, ENV)
  const postgres = await Postgres.start(t, APPLICATION_HOST)
  await postgres.query("create role app; create role broker login password 'secret'")
  await terminal.run(`DATABASE_URL='postgresql://postgres@/postgres?host=${postgres.env.PGHOST}&port=${postgres.port}'
    OUTBOX_URL=postgresql://broker:secret@${APPLICATION_HOST}:${postgres.port}/postgres?sslmode=disable`)

  await terminal.run([PYTHON, LINK_CLIENT, STEPS.keys, STEPS.file, STEPS.variables].join('\n'))
  const application = await Application.start(t, readFileSync('/etc/ssl/events.pem', 'utf8'))
  const insert = (value) => postgres.query(`set role app; ${substitute(STEPS.insert, {shipped: value})}`)
  return {terminal, application, insert}
}

async function addOutboxAndWebhook(terminal, application) {
  await terminal.run(STEPS.outboxAndWebhook)
  await application.acceptWebhook((await terminal.run('cat webhook-secret')).trim())
}

/** Checks that a page of the proxy's own site can publish and subscribe with a cookie, and that the application learns that site. */
async function checkSession(terminal, application, port) {
  const site = `https://events.example:${port}`
  const curl = `curl --cacert public.pem --cookie session=user-${port} --header 'Origin: ${site}'`
  await terminal.run(`${curl} --json '{"value": ${port}}' ${site}/topics/hello`)
  assert.equal(application.site, site)
  assert.match(await terminal.run(`${curl} '${site}/sse?topic=hello&after=earliest&wait=20s'`), /"world"/)
}

/** Starts a proxy as the page says, but on a port of its own, which it returns. Checks that it refuses the nodes if it trusts another authority. */
async function startVerifyingProxy(t, name) {
  const {port, wrap} = PROXIES[name]
  const settings = configurationOf(name, PROXY_DIFFS[name])
  const configure = (port, authority) => wrap(substitute(settings, {443: port, 'repl-ca.pem': authority}))
  await runProxy(t, name, configure(port, 'repl-ca.pem'), async () => (await readiness(port)) === 200)

  const otherPort = port + 10
  let status
  await runProxy(t, name, configure(otherPort, 'events.pem'), async () => (status = await readiness(otherPort)))
  assert.ok([502, 503].includes(status), `${name} answers ${status} for nodes that it can't verify`)
  return port
}

/** The status of /readyz at a proxy, or 0 without a response. */
async function readiness(port) {
  const args = ['--cacert', '/etc/ssl/events.pem', '--output', '/dev/null', '--write-out', '%{http_code}', `https://events.example:${port}/readyz`]
  return promisify(execFile)('curl', args).then(({stdout}) => Number(stdout), () => 0)
}

/** Opens a tab for the proxy at each port. */
async function openPages(t, ports) {
  const context = (await browse(t, 'about:blank', {ignoreHTTPSErrors: true})).context()
  return Promise.all(ports.map(async (port) => {
    const page = await context.newPage()
    await page.goto(Application.URL)
    await page.addScriptTag({type: 'module', content: substitute(STEPS.page, {'events.example': `events.example:${port}`})})
    return page
  }))
}

/** Waits until the pages have exactly these values, in order. */
async function untilShown(values, pages) {
  for (const page of pages) await untilEqual('the page', () => page.textContent('body'), `${values.join(' ')} `)
}

/** Waits until the webhook has them too. */
async function untilDelivered(values, pages, application) {
  await untilShown(values, pages)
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
  return addresses
}
