// How the console reports each fault: the message, the advice, and the colour.

import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {once} from 'node:events'
import {rmSync, writeFileSync} from 'node:fs'
import {createServer} from 'node:http'
import {join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {Broker, leaderOf, startCluster} from './support/broker.js'
import {checkAccessibility, issuer, open, tempDir, signIn} from './support/console.js'
import {skip} from './support/page.js'
import {skipWithout} from './support/proxy.js'
import {until, untilEqual} from './support/until.js'

const GREEN = {colour: 'rgb(228, 247, 237)', icon: 'icon.svg', title: 'Cluster'}
const YELLOW = {...GREEN, colour: 'rgb(254, 243, 199)'}
const AMBER = {colour: 'rgb(251, 191, 36)', icon: 'warning.svg', title: '🟠'}
const RED = {colour: 'rgb(200, 24, 42)', icon: 'critical.svg', title: '🔴'}

const HEALTHY = 'Healthy. Can lose 1 more node.'
const NO_REDUNDANCY = "Writes work. Can't lose another node."

const PHONE = {width: 390, height: 844}

const WITH_COMPILER = {skip: skip || skipWithout('cc')}

test('a killed follower is amber, a killed majority is red, and both stay in the event list', {skip}, async (t) => {
  const [leader, first, second] = await startLeaderFirst(t)
  const page = await open(t, leader)
  await expectBanner(page, GREEN, HEALTHY)
  await first.kill()
  await expectBanner(page, AMBER, NO_REDUNDANCY, first.url, `Start it again. If it is lost for good, run repl cluster remove ${first.id}.`)
  await untilEqual('the headline', () => page.locator('#health .headline').innerText(), `Node ${first.id} is down. ${NO_REDUNDANCY}`)
  assert.equal((await page.locator('#health').innerText()).match(/is down/g).length, 1)
  await page.locator('.topology .down', {hasText: `Node ${first.id}`}).waitFor()
  await page.getByRole('row', {name: /down no response for \d+ (s|min) – – –/}).waitFor()
  await page.setViewportSize(PHONE)
  const bottom = () => page.locator('#health').evaluate((banner) => banner.getBoundingClientRect().bottom)
  await until('header and banner to leave 70 % of a phone', async () => (await bottom()) < 0.3 * PHONE.height)
  await checkAccessibility(page, 'a warning')

  await second.kill()
  await expectBanner(page, RED, 'Nothing can be written.', 'but writes need 2.', 'Bring back node')
  await untilEqual('the title', () => page.title(), '🔴 Nothing can be written. · repl')
  const {width, height} = await page.locator('#health').boundingBox()
  assert.ok(width * height > (1280 * 800) / 4, 'a quarter of the window is red')
  await page.locator('.timeline .band.critical').first().waitFor()
  await checkAccessibility(page, 'an outage')
  await page.getByRole('link', {name: 'Topics'}).click()
  await page.reload()
  await expectBanner(page, RED, 'Nothing can be written.')
  await page.getByRole('link', {name: 'Read more'}).first().click()
  await page.locator(':target').waitFor()

  await Promise.all([first.run(), second.run()])
  await page.goto(`${leader.url}/console`)
  await expectBanner(page, GREEN, HEALTHY)
  for (const event of [`${first.name} is down`, 'Writes have been unavailable', 'Writes work again']) await expectEvent(page, event)
  await page.locator('.timeline .band.critical').first().waitFor()
})

test('the page of a killed leader goes on with another node, and names the successor', {skip}, async (t) => {
  const [leader, other] = await startLeaderFirst(t)
  await leader.create('news')
  const page = await open(t, leader, '#/topics/news')
  await page.getByText('live', {exact: true}).waitFor()
  await leader.kill()
  await page.getByText('Now connected to node').waitFor()
  await expectBanner(page, AMBER, NO_REDUNDANCY, `Node ${leader.id} is down.`, 'Start it again.')
  const {id} = await other.publish('news', {value: 'after'})
  await page.locator(`[data-id="${id}"]`).waitFor()
  await page.getByRole('link', {name: 'Cluster'}).click()
  await expectEvent(page, `Leadership moved from node ${leader.id}`)
  await until('the successor', async () => page.locator('.topology .leader', {hasText: `Node ${(await other.get('/cluster')).leader}`}).count())
})

test('a page whose only node dies is red until it has reconnected', {skip}, async (t) => {
  const node = await Broker.start(t)
  const page = await open(t, node)
  await node.kill()
  await expectBanner(page, RED, 'No node can be reached.', 'The figures below are out of date.')
  await node.run()
  await expectBanner(page, GREEN, 'Healthy.')
})

test('a node that is cut off is distinguished from one that is down', {skip}, async (t) => {
  const [leader, follower] = await startLeaderFirst(t)
  const page = await open(t, leader)
  // To the others, a frozen process is like a network that drops everything.
  process.kill(follower.pid, 'SIGSTOP')
  await expectBanner(page, AMBER, NO_REDUNDANCY, `Node ${follower.id} is unreachable.`, 'Check its machine, and the network')
})

test('a full disk is amber until there is space', WITH_COMPILER, async (t) => {
  const {page, faulty, control} = await withFault(t, 'support/full_disk.c', 'DISK_FULL')
  writeFileSync(control, '')
  await expectBanner(page, AMBER, NO_REDUNDANCY, `The disk of node ${faulty.id} is full.`, 'Free some space')
  rmSync(control)
  await expectBanner(page, GREEN, HEALTHY)
})

test('a node that lags is amber', WITH_COMPILER, async (t) => {
  // It applies entries that it hasn't flushed, until it needs a checkpoint.
  const {page, faulty, control} = await withFault(t, '../it/support/cluster/fsync.c', 'FSYNC_MODE', {REPL_CHECKPOINT_BYTES: '4KiB'})
  writeFileSync(control, 'hang')
  await expectBanner(page, AMBER, `Node ${faulty.id} is`, 'messages behind.', 'check its disk, CPU and network')
})

test('a disk that fails is amber, with its error', WITH_COMPILER, async (t) => {
  const {page, faulty, control} = await withFault(t, '../it/support/cluster/fsync.c', 'FSYNC_MODE')
  writeFileSync(control, 'fail')
  await expectBanner(page, AMBER, NO_REDUNDANCY, `Node ${faulty.id} has stopped after a storage error.`, 'Repair or replace its disk', 'Input/output error')
})

test('clock skew is amber', WITH_COMPILER, async (t) => {
  const {page, faulty, control} = await withFault(t, '../it/support/cluster/wall_clock.c', 'CLOCK_AHEAD')
  writeFileSync(control, '9000')
  await expectBanner(page, AMBER, `The clock of node ${faulty.id} is 2h`, 'Synchronize the clocks')
})

test('a certificate that expires is amber', {skip: skip || skipWithout('openssl')}, async (t) => {
  const cwd = tempDir(t)
  const request = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=node -keyout key -out cert'
  execFileSync('openssl', [...request.split(' '), '-addext', 'subjectAltName=IP:127.0.0.1'], {cwd, stdio: 'ignore'})
  const seed = await Broker.start(t, '--bootstrap')
  const joiner = await Broker.prepare(t, '--join', seed.peer, '--tls-cert', join(cwd, 'cert'), '--tls-key', join(cwd, 'key'))
  joiner.spawn()
  // A page may only connect to the nodes that were members when it was loaded.
  await until('two nodes', async () => (await seed.get('/cluster')).nodes.length === 2)
  await expectBanner(await open(t, seed), AMBER, 'The certificate of node 2 (--tls-cert) expires at', 'Renew it')
})

test('a node at its connection limit is amber, also on a page that is opened then', {skip}, async (t) => {
  const node = await Broker.start(t, '--max-connections', '200')
  const stop = new AbortController()
  t.after(() => stop.abort())
  const subscribe = () => fetch(`${node.url}/sse?topic=news`, stop).then((response) => void response.text().catch(() => {}), () => {})
  for (let n = 0; n < 200; n++) await subscribe()
  repeat(t, subscribe)
  await expectBanner(await open(t, node), AMBER, 'Node 1 is at its connection limit', 'Raise --max-connections')
})

test('an unavailable token issuer is amber, with its address', {skip}, async (t) => {
  const unavailable = createServer((_, response) => response.writeHead(503).end()).listen(0, '127.0.0.1')
  await once(unavailable, 'listening')
  t.after(() => unavailable.close())
  const url = `http://127.0.0.1:${unavailable.address().port}/jwks`
  const {flags, token} = issuer(t)
  const provider = ['--token-jwks-url', url, '--token-issuer', 'shop', '--token-reject-claim', 'none']
  const page = await open(t, await Broker.start(t, ...flags, ...provider))
  await signIn(page, token('olga', '--admin', '--issuer', 'shop'))
  await expectBanner(page, AMBER, "Node 1 can't fetch the keys of the token issuer", 'Check the issuer', url)
})

test('while the service that checks session cookies is down, a token opens the console', {skip}, async (t) => {
  const unavailable = createServer((_, response) => response.writeHead(503).end()).listen(0, '127.0.0.1')
  await once(unavailable, 'listening')
  t.after(() => unavailable.close())
  const {flags, token} = issuer(t)
  const node = await Broker.start(t, ...flags, '--auth-url', `http://127.0.0.1:${unavailable.address().port}`)
  const page = await open(t, node)
  await page.context().addCookies([{name: 'session', value: 'ada', url: node.url}])
  await page.reload()
  await signIn(page, token('olga', '--admin'))
  await expectBanner(page, AMBER, 'Node 1 gets no response, or an error, from the auth URL', 'Check your application')
})

test('a notice is yellow, and raises no alarm in the tab', {skip}, async (t) => {
  const first = await Broker.start(t, '--bootstrap')
  await Broker.start(t, '--join', first.peer, '--auto-create')
  const page = await open(t, first)
  await expectBanner(page, YELLOW, '--auto-create', 'Unless that is intended')
  await checkAccessibility(page, 'a notice')
})

test('a removed node that comes back is amber', {skip}, async (t) => {
  const [leader, removed] = await startLeaderFirst(t)
  const page = await open(t, leader)
  await removed.kill()
  await expectEvent(page, `${removed.name} is down`)
  await leader.clusterCommand('remove', String(removed.id))
  await page.getByText(/^2 of 2 nodes up .* term \d+$/).waitFor()
  removed.spawn()
  await expectBanner(page, AMBER, `Node ${removed.id} was removed from the cluster, and has tried to come back.`, 'start it with an empty data directory')
})

/** Waits until the banner has all these sentences, while it and the browser's tab have this colour, icon and title. */
async function expectBanner(page, {colour, icon, title}, ...sentences) {
  let seen
  await until('the banner', async () => {
    seen = await page.locator('#health').evaluate((banner) => ({
      text: banner.checkVisibility() ? banner.innerText : '',
      colour: getComputedStyle(banner).backgroundColor,
      icon: document.querySelector('[rel=icon]').href.split('/').pop(),
      title: document.title,
    }))
    return sentences.every((each) => seen.text.includes(each)) && seen.colour === colour && seen.icon === icon && seen.title.startsWith(title)
  }).catch((cause) => {
    throw new Error(`expected ${JSON.stringify([colour, ...sentences])}, but saw ${JSON.stringify(seen)}`, {cause})
  })
}

test('many ephemeral nodes stay readable, and one that is gone is no alarm', {skip}, async (t) => {
  const voter = await Broker.start(t, '--bootstrap')
  const [gone] = await Promise.all(Array.from({length: 9}, () => Broker.start(t, '--ephemeral', '--join', voter.peer)))
  const page = await open(t, voter)
  await untilEqual('all in the diagram', () => page.locator('.topology .ephemeral').count(), 9)
  const heights = await page.locator('.topology .name').evaluateAll((names) => names.map((name) => name.getBoundingClientRect().height))
  assert.ok(Math.min(...heights) >= 12, `${heights}`)
  assert.ok(await page.locator('.table').evaluate((table) => table.scrollHeight > table.clientHeight), 'the list scrolls')

  await gone.kill()
  await page.locator('.topology .down.absent').first().waitFor()
  await expectBanner(page, GREEN, 'Healthy. No redundancy.')
  await checkAccessibility(page, 'ten nodes')
})

function expectEvent(page, event) {
  return page.locator('.events').getByText(event).first().waitFor()
}

/** Three nodes, each with its `id`, and its `name` in health messages. */
async function startLeaderFirst(t) {
  const nodes = await startCluster(t)
  for (const node of nodes) {
    node.id = (await node.get('/cluster')).node
    node.name = `Node ${node.id} (${node.url})`
  }
  const leader = await until('a leader', () => leaderOf(nodes))
  return [leader, ...nodes.filter((node) => node !== leader)]
}

/**
 * The console of a healthy cluster that is being written to. One follower has a library preloaded, which causes a fault
 * as set in the file `control`.
 */
async function withFault(t, source, variable, settings = {}) {
  const [leader, faulty] = await startLeaderFirst(t)
  const dir = tempDir(t)
  const [library, control] = [join(dir, 'fault.so'), join(dir, 'control')]
  execFileSync('cc', ['-shared', '-fPIC', '-o', library, fileURLToPath(new URL(source, import.meta.url))])
  await leader.create('news')
  await faulty.kill()
  const {env} = process
  process.env = {...env, ...settings, LD_PRELOAD: library, [variable]: control}
  faulty.spawn()
  process.env = env
  await until('it to be back', () => faulty.isReady())
  const page = await open(t, leader)
  await expectBanner(page, GREEN, HEALTHY)
  repeat(t, () => leader.publish('news', {value: 'x'.repeat(1000)}).catch(() => {}))
  return {page, faulty, control}
}

/** Does something ten times a second until the test ends, as clients would. */
function repeat(t, action) {
  const timer = setInterval(action, 100)
  t.after(() => clearInterval(timer))
}
