import assert from 'node:assert/strict'
import {once} from 'node:events'
import {createServer} from 'node:net'
import test from 'node:test'

import {freePorts} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {skip as noBrowser, openPage} from '../browser/support/page.js'
import {skipWithout} from '../browser/support/proxy.js'
import {until, untilEqual} from '../browser/support/until.js'
import {Cluster} from './support/cluster.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const GUIDE = Document.of('docs/workers.md')
const SETUP = GUIDE.codeBlocks('Set it up', 'sh', 'broker', 'topicsAndTables')
const WORKER = GUIDE.codeBlocks('The worker', 'sh', 'build', 'a', 'b', 'order')
const {rules} = GUIDE.codeBlocks('Alert', 'yaml', 'rules')
const RECEIPT = {...GUIDE.codeBlocks('A receipt', 'js', 'page'), ...GUIDE.codeBlocks('A receipt', 'sh', 'list')}

const {NO_GO, NO_GO_EXAMPLES, NO_POSTGRES} = process.env
const skip = NO_GO || NO_GO_EXAMPLES || NO_POSTGRES || noBrowser || skipWithout('prometheus')

test('every block of the guide to workers is run', () => assert.deepEqual(GUIDE.unusedBlocks(), []))

test('two workers', {skip, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const run = (commands) => workspace.runInTerminal(`export REPL_SERVER=${workspace.brokerUrl}\n${commands}`)
  const cluster = await Cluster.start(workspace, SETUP.broker)
  const postgres = await workspace.createDatabase(t, `export REPL_SERVER=${workspace.brokerUrl}\n${SETUP.topicsAndTables}`)
  const ports = {9101: await freePorts(), 9102: await freePorts()}
  workspace.rename({...ports, '"http://127.0.0.1:7375"': cluster.nodes.map(({url}) => `"${url}"`).join(', ')})
  await run(WORKER.build).waitForSuccess()
  const untilAlerts = await startPrometheus(workspace, Object.values(ports))

  const {relay, exports} = await postgres.startRelay(t)
  const workers = {}
  const start = (...names) => names.forEach((name) => (workers[name] = run(`${exports}export PGAPPNAME=${name}\n${WORKER[name]}`)))
  const kill = (...names) => Promise.all(names.map((name) => workers[name].close()))
  const send = (...args) => cluster.request(cluster.nodes[0], ...args)
  const untilRow = (sql) => until(sql, () => postgres.query(sql))

  /** The numbers of the orders that must be shipped. */
  const numbers = [4711]
  let lastNumber = 4711
  const order = async (count, node = cluster.nodes[0]) => {
    for (let n = 0; n < count; n++) {
      numbers.push(++lastNumber)
      await cluster.request(node, 'POST', '/topics/orders', {value: {number: lastNumber}, key: `order-${lastNumber}`})
    }
  }
  const shippedOnce = async () => {
    await untilRow(`select 1 from shipments where details->>'number' = '${lastNumber}'`)
    assert.equal(await postgres.query("select details->>'number' from shipments order by id"), numbers.join('\n'))
  }

  /** Places orders, and applies a fault to the worker that has moved the cursor for the first, but not yet committed. */
  const inTransaction = async (fault) => {
    run("PGAPPNAME=lock psql --command 'begin; lock shipments; select pg_sleep(900)'")
    await untilRow("select 1 from pg_stat_activity where wait_event = 'PgSleep'")
    await order(3)
    const name = await untilRow("select application_name from pg_stat_activity where wait_event = 'relation' and application_name in ('a', 'b')")
    await fault(name)
    await postgres.query("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'lock'")
    return name
  }

  /** Wakes a worker, and checks that it ships only new orders, with the other one dead. */
  const wake = async (name) => {
    const other = name === 'a' ? 'b' : 'a'
    await kill(other)
    workers[name].resume()
    await order(1)
    await shippedOnce()
    start(other)
  }

  /** Each step needs the state that the one before has left, so the first failure ends the test. */
  const step = async (name, body) => {
    let hasPassed = false
    await t.test(name, () => body().then(() => (hasPassed = true)))
    assert.ok(hasPassed, Object.values(workers).map(({output}) => output).join('\n'))
  }

  await step('ship nothing twice when one wakes up with old orders in its stream', async () => {
    start('a')
    await run(WORKER.order).waitForSuccess()
    await shippedOnce()
    workers.a.pause()
    start('b')
    await order(3)
    await shippedOnce()
    await wake('a')
  })

  await step('take over from one that freezes in its transaction', async () => {
    const frozen = await inTransaction((name) => workers[name].pause())
    await shippedOnce()
    await wake(frozen)
  })

  await step('take over from one that is killed in its transaction', async () => {
    const killed = await inTransaction(kill)
    await shippedOnce()
    start(killed)
  })

  await step('go on after a failover of the database, in which old and new connections fall silent', async () => {
    const attempts = []
    const silent = createServer((socket) => attempts.push(socket.on('error', () => {}).resume()))
    await once(silent.listen(0, '127.0.0.1'), 'listening')
    t.after(() => silent.close())

    await inTransaction(() => {
      relay.forwardTo([silent.address()])
      relay.fallSilent()
    })
    await until('attempts to connect', () => attempts.length >= 4)
    relay.forwardTo([postgres])
    // By default, each attempt would take a place in its pool for two minutes.
    await until('the end of those attempts', () => attempts.every(({closed}) => closed), 60_000)
    await shippedOnce()
  })

  await step('ship each order once while the leader is killed, and paused', async () => {
    const successorOf = (leader) => cluster.leader(cluster.nodes.filter((node) => node !== leader))
    const killed = await cluster.leader()
    await order(10, killed)
    await killed.terminal.close()
    await order(10, await successorOf(killed))
    await shippedOnce()
    await cluster.restart(killed)

    const paused = await cluster.leader()
    await order(10, paused)
    paused.terminal.pause()
    await order(10, await successorOf(paused))
    paused.terminal.resume()
    await shippedOnce()
  })

  await step('raise no alert after a quiet hour, which has ended their tokens and their idle connections', async () => {
    await send('POST', '/revocations', {subject: 'shipping'})
    await postgres.query("select pg_terminate_backend(pid) from pg_stat_activity where application_name in ('a', 'b')")
    await postgres.query("update progress set reached = now() - interval '1 hour'")
    await untilRow("select 1 from progress where reached > now() - interval '1 minute'")
    await untilAlerts([])
    await order(1)
    await shippedOnce()
  })

  await step('raise an alert while their work keeps failing', async () => {
    await postgres.query('alter table shipments rename to missing')
    await order(1)
    await until('a failure', () => Object.values(workers).some(({output}) => output.includes('does not exist')))
    await postgres.query("update progress set reached = reached - interval '2 minutes'")
    await untilAlerts(['WorkersBehindOrDead'])
    await postgres.query('alter table missing rename to shipments')
    await shippedOnce()
  })

  await step('raise alerts when they are dead, and for lost orders but not for lost ticks', async () => {
    await kill('a', 'b')
    await untilAlerts(['WorkerDown', 'WorkerDown', 'WorkersBehindOrDead'])
    for (const value of [1, 2]) await send('POST', '/topics/ticks', {value})
    await order(1)
    start('a')
    await shippedOnce()
    await untilAlerts(['WorkerDown'])
    assert.equal(await postgres.query('select gap_since from progress'), '')

    await kill('a')
    await send('POST', '/topics/orders', {value: {number: 0}})
    await order(1)
    await send('PATCH', '/topics/orders', {retention: {maxMessages: 1}})
    start('a', 'b')
    await shippedOnce()
    await untilAlerts(['WorkersMissedMessages'])
  })

  await step('stop at a cursor from before a restore, until it is replaced', async () => {
    const {messages: [last]} = await send('GET', '/topics/orders/messages')
    await postgres.query("update progress set cursor = '24s7f18x-1'")
    for (const worker of Object.values(workers)) await worker.waitForOutput('restored')
    await postgres.query(`update progress set cursor = '${last.id}'`)
    await order(1)
    await shippedOnce()
  })

  await step('leave the receipt to a page, which sends one for an order that it has shown', async () => {
    const token = await cluster.sign('--subject luigi --subscribe orders --publish receipts')
    const page = await openPage(t)
    await page.evaluate(`import('/dist/index.js').then(({createClient}) => {
      const client = createClient(${JSON.stringify({url: workspace.brokerUrl, token})})
      ${RECEIPT.page}
    })`)
    await until('a receipt', async () => (await send('GET', '/topics/receipts')).messages > 0)
    assert.equal(await page.textContent('body'), `Order ${lastNumber}`)

    const list = run(RECEIPT.list)
    await list.waitForSuccess()
    const {value, headers} = JSON.parse(list.output.match(/^\{.*/gm).join('\n'))
    assert.deepEqual({value, headers}, {value: lastNumber, headers: {'repl.sender': 'luigi'}})
  })
})

/** Starts Prometheus with the guide's rules. Returns a function that waits until exactly the given alerts are pending or firing. */
async function startPrometheus(workspace, ports) {
  const address = `127.0.0.1:${await freePorts()}`
  const settings = {
    global: {scrape_interval: '1s', evaluation_interval: '1s'},
    rule_files: ['rules.yml'],
    scrape_configs: [{job_name: 'worker', static_configs: [{targets: ports.map((port) => `127.0.0.1:${port}`)}]}],
  }
  await workspace.runInTerminal(`cat >rules.yml <<'END'\n${rules}END
    echo '${JSON.stringify(settings)}' >prometheus.yml
    promtool check config prometheus.yml
    prometheus --config.file prometheus.yml --storage.tsdb.path series --web.listen-address ${address}`).waitForOutput('Server is ready')

  const alerts = async () => {
    const {data} = await (await fetch(`http://${address}/api/v1/alerts`)).json()
    return data.alerts.map(({labels}) => labels.alertname).sort()
  }
  return (names) => untilEqual('the alerts', alerts, names)
}
