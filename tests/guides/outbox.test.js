// For a longer run, on a release build:
// OUTBOX_TRANSACTIONS=100000 PROGRAM=$PWD/target/release/repl tests/guides/run --test-name-pattern=pgbench
import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {createClient, watchRows} from '../../clients/ts/dist/index.js'
import {leaderOf, REPL_BINARY, startCluster} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {openPage, skip as noBrowser} from '../browser/support/page.js'
import {until, untilEqual} from '../browser/support/until.js'
import {Postgres} from './support/postgres.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_PACKAGES, NO_POSTGRES, OUTBOX_TRANSACTIONS = '2000'} = process.env

/** The least number. pgbench goes on while nodes are down. */
const TRANSACTIONS = Number(OUTBOX_TRANSACTIONS)
const COMMITS = 0.9 * TRANSACTIONS
const FAULTS = Math.max(3, Math.round(TRANSACTIONS / 5000))

/** Few, so that transactions often wait for each other. */
const ROWS = 20

/** A rolled-back transaction has written the version that the next one writes again: the page would see it twice. */
const TRANSACTION = `
  \\set id random(1, ${ROWS})
  begin;
  update counters set version = version + 1 where id = :id;
  insert into repl_outbox (topic, value) select 'counters:' || id, to_json(version) from counters where id = :id;
  \\if random(1, 10) = 1
    rollback;
  \\else
    commit;
  \\endif
`

test('the commands for the outbox do what its page says', {skip: NO_POSTGRES, timeout}, async (t) => {
  const guide = Document.of('docs/outbox.md')
  const {start, publish, trigger, policy, refused, takeOver} = {
    ...guide.codeBlocks('Set it up', 'sh', 'start'),
    ...guide.codeBlocks('Set it up', 'sql', 'publish'),
    ...guide.codeBlocks('A live list', 'sql', 'trigger'),
    ...guide.codeBlocks('A live list', 'sh', 'policy'),
    ...guide.codeBlocks('Refused rows', 'sql', 'refused'),
    ...guide.codeBlocks('Failures', 'sql', 'takeOver'),
  }
  assert.deepEqual(guide.unusedBlocks(), [])
  const workspace = await Workspace.create(t)
  const psql = (sql) => `psql --set ON_ERROR_STOP=1 <<'END'\n${sql}\nEND\n`
  const postgres = await workspace.createDatabase(t, psql('create table orders (id int, state text)'))
  await workspace.startBroker(`DATABASE_URL="postgresql://postgres@/postgres?host=$PGHOST&port=$PGPORT"\n${start}`)
  await workspace.runInTerminal(`${policy.trim()} --server ${workspace.brokerUrl}`).waitForSuccess()
  const run = (sql) => workspace.runInTerminal(psql(sql)).waitForSuccess()
  await run(publish + trigger + refused)
  const reader = workspace.runInTerminal(`repl sub orders:42 --from earliest --output json --server ${workspace.brokerUrl}`)
  await reader.waitForOutput('"value":{"state":"paid"}')
  await checkLiveList(t, workspace.brokerUrl, postgres)
  await run(takeOver.replace('THE NEW ID', 'aaaaaaaa-bbbb-4ccc-9ddd-eeeeeeeeeeee'))
})

/** Checks that a list equals the table `orders` after each kind of statement. */
async function checkLiveList(t, url, postgres) {
  const load = async () => JSON.parse(await postgres.query("select coalesce(json_agg(orders), '[]') from orders"))
  let shown
  const list = watchRows(createClient({url}), 'orders', {load, onChange: (rows) => (shown = rows)})
  t.after(list.unsubscribe)
  for (const statement of [
    "insert into orders select id, 'paid' from generate_series(1, 3000) id",
    "update orders set state = 'sent' where id < 5",
    'delete from orders where id > 10',
    'update orders set id = 99 where id = 1',
    "update orders set state = repeat('ü', 100000) where id = 2",
    'begin; delete from orders; rollback; delete from orders where id = 2',
    'truncate orders',
  ]) {
    await postgres.query(statement)
    await untilEqual(statement, () => shown, new Map((await load()).map((row) => [String(row.id), row])))
  }
}

test("pgbench's commits reach a page once and in order, while leaders and the database are killed", {skip: noBrowser || NO_PACKAGES || NO_POSTGRES}, async (t) => {
  const {postgres, flags} = await startDatabase(t)
  const nodes = await startCluster(t, ...flags)
  const retention = {maxMessages: 1_000_000, maxBytes: 1_000_000_000}
  for (let id = 1; id <= ROWS; id++) await nodes[0].create(`counters:${id}`, retention)
  await nodes[0].create('counters:end')
  const page = await openSubscriber(t, nodes)
  const received = () => page.evaluate(() => Object.values(globalThis.versions).reduce((sum, {length}) => sum + length, 0))

  const startLoad = () => postgres.bench(TRANSACTION, '--client=8', `--rate=${TRANSACTIONS / 5}`)
  let load = startLoad()
  t.after(() => load.kill())
  const progress = async () => {
    const goal = (await received()) + COMMITS / (FAULTS + 1)
    await until('more messages', async () => (await received()) >= goal)
  }
  const killDatabase = async () => {
    await postgres.kill()
    await postgres.run()
    load = startLoad()
  }
  const killLeader = async (meanwhile) => {
    const leader = await until('a leader', () => leaderOf(nodes))
    await leader.kill()
    await meanwhile?.()
    await progress()
    await leader.run()
  }
  const faults = [killLeader, () => killDatabase().then(progress), () => killLeader(killDatabase)]
  await progress()
  for (let n = 0; n < FAULTS; n++) await faults[n % faults.length]()

  load.kill()
  await until('the end of the load', async () => (await postgres.query("select count(*) from pg_stat_activity where application_name = 'pgbench'")) === '0')
  await postgres.query("insert into repl_outbox (topic, value) values ('counters:end', '1')")
  await until('an empty outbox', async () => (await postgres.query('select count(*) from repl_outbox')) === '0')
  await page.waitForFunction(() => globalThis.versions['counters:end'])

  const {versions, gaps} = await page.evaluate(() => ({versions: globalThis.versions, gaps: globalThis.gaps}))
  const committed = JSON.parse(await postgres.query("select json_object_agg('counters:' || id, version) from counters"))
  assert.deepEqual(gaps, [])
  for (const [topic, last] of Object.entries(committed)) {
    assert.deepEqual(versions[topic], Array.from({length: last}, (_, n) => n + 1), topic)
  }
  t.diagnostic(`${(await received()) - 1} commits, ${FAULTS} faults`)
})

/** Starts a database with the tables, and returns it with the flags for its outbox. */
async function startDatabase(t) {
  const postgres = await Postgres.start(t)
  await postgres.query(`
    ${execFileSync(REPL_BINARY, ['outbox', 'schema'])}
    create table counters (id int primary key, version int not null default 0);
    insert into counters (id) select generate_series(1, ${ROWS});
    alter user postgres password 'secret';
  `)
  const dir = mkdtempSync(join(tmpdir(), 'repl-outbox-'))
  t.after(() => rmSync(dir, {recursive: true}))
  writeFileSync(join(dir, 'url'), `postgresql://postgres:secret@127.0.0.1:${postgres.port}/postgres`)
  return {postgres, flags: ['--outbox-url-file', join(dir, 'url')]}
}

/** Opens a page that records, with the TypeScript client, the `versions` of each counter and all `gaps`. */
async function openSubscriber(t, nodes) {
  // Imported here, so that the test can be skipped if it is not installed.
  const {build} = await import('esbuild')
  const entryPoints = [fileURLToPath(new URL('../../clients/ts/dist/index.js', import.meta.url))]
  const {outputFiles} = await build({entryPoints, bundle: true, globalName: 'repl', write: false})
  const page = await openPage(t)
  await page.addScriptTag({content: outputFiles[0].text})
  await page.evaluate(async (url) => {
    const {repl, versions, gaps} = Object.assign(globalThis, {versions: {}, gaps: []})
    const record = ({topic, value}) => (versions[topic] ??= []).push(value)
    await repl.createClient({url}).subscribe({match: 'counters:*'}, record, {onGap: (gap) => gaps.push(gap)}).ready
  }, nodes.map(({url}) => url))
  return page
}
