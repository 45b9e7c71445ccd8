// The live list of docs/outbox.md, compared with its table.
import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {mkdtempDisposableSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {createClient, watchRows} from '../../clients/ts/dist/index.js'
import {Random} from '../../clients/ts/tests/model/random.ts'
import {Broker, REPL_BINARY} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {until, untilEqual} from '../browser/support/until.js'
import {Postgres} from './support/postgres.js'
import {TIMEOUT_MS as timeout} from './support/workspace.js'

const {trigger, query} = Document.of('docs/outbox.md').codeBlocks('A live list', 'sql', 'trigger', 'query')
const skip = process.env.NO_POSTGRES || process.env.NO_PACKAGES

const SEED = Number(process.env.SEED || 1)
const ROUNDS = 20
const STEPS = 40
const IDS = ['1', '2', '3', '4', '5', '6']

/** The application's triggers, which fire before and after the recipe's. Each runs the statement in its setting, once. */
const TRIGGERS = ['a_trigger', 'z_trigger']
const CREATE_TRIGGERS = `
  create function react() returns trigger language plpgsql as $$
  declare
    statement text := coalesce(current_setting('reaction.' || tg_name, true), '');
  begin
    perform set_config('reaction.' || tg_name, '', true);
    if statement <> '' then execute statement; end if;
    return null;
  end $$;
  ${TRIGGERS.map((name) => `create trigger ${name} after insert or update or delete on orders for each row execute function react();`).join('')}`

test('a list is never older than its load, and misses no later change, beside other triggers', {skip, timeout}, async (t) => {
  assert.deepEqual(await checkRandomWrites(t, await startShop(t)), [])
})

test('a list has only the rows that row-level security lets it load', {skip, timeout}, async (t) => {
  const shop = await startShop(t)
  await shop.postgres.query(`create role visitor; grant select on orders to visitor;
    alter table orders enable row level security;
    create policy visible on orders using (id = 0 or state % 3 > 0)`)
  assert.deepEqual(await checkRandomWrites(t, shop, {role: 'visitor', isVisible: (state) => state % 3 > 0}), [])
})

test('a load from a replica fails with the reason', {skip, timeout}, async (t) => {
  const shop = await startShop(t)
  const standby = await shop.postgres.startStandby(t)
  await standby.query('select pg_wal_replay_pause()')
  const subscriber = await Postgres.start(t)
  await subscriber.query(await shop.postgres.dump())
  await shop.postgres.query('create publication orders for table orders')
  await subscriber.query(`create subscription orders connection '${shop.postgres.url}' publication orders with (enabled = false)`)

  const loadErrors = await checkRandomWrites(t, shop, {replicas: [standby, subscriber]})
  assert.ok(loadErrors.length > 0)
  for (const {message} of loadErrors) assert.match(message, /from a replica: read from the primary$/)
})

test("a list shows a row that is inserted again while the writer's snapshot still has the deleted one", {skip, timeout}, async (t) => {
  const {postgres, client} = await startShop(t)
  await postgres.query('insert into orders values (1, 1, 5)')
  let shown
  const load = async () => JSON.parse(await postgres.query(query))
  t.after(watchRows(client, 'orders', {load, version: (row) => row.version, onChange: (rows) => (shown = rows)}).unsubscribe)
  await until('the rows', () => shown)

  const writer = await connect(postgres)
  await writer.query('begin isolation level repeatable read; select from orders')
  await postgres.query('delete from orders')
  await writer.query('insert into orders values (1, 2); commit')
  await untilEqual('the new row', () => shown.get('1'), {id: '1', state: 2, version: 1})
})

test('a list is right if the writer has no search path, and a column has the name of its table', {skip, timeout}, async (t) => {
  const {postgres, client} = await startShop(t)
  await postgres.query("alter table orders add orders text default 'text'; insert into orders values (1, 1)")
  let shown
  const load = async () => JSON.parse(await postgres.query(query))
  t.after(watchRows(client, 'orders', {load, onChange: (rows) => (shown = rows)}).unsubscribe)
  await until('the rows', () => shown)

  await postgres.query("set search_path = ''; insert into public.orders values (2, 2)")
  await untilEqual('both rows', () => [...shown.values()].map(({id, orders}) => `${id} ${orders}`), ['1 text', '2 text'])
})

test('lists follow their database to a server with lower or higher transaction ids', {skip, timeout}, async (t) => {
  const shop = await startShop(t)
  let {postgres} = shop
  await useTransactionIds(postgres, 5_000)
  await postgres.query('insert into orders values (1, 0)')

  async function open() {
    const page = {loads: 0, shown: []}
    const load = async () => JSON.parse(await postgres.query(query).finally(() => page.loads++))
    const onChange = (rows) => page.shown.push([...rows.values()].map(({id, state}) => `${id}:${state}`).join())
    t.after(watchRows(shop.client, 'orders', {load, onChange}).unsubscribe)
    await until('the rows', () => page.shown.length)
    return page
  }

  const pages = [await open()]
  let state = 0
  /** Returns whether the pages have shown an update without a load. */
  async function update() {
    const before = pages.map(({loads}) => loads).join()
    await postgres.query(`update orders set state = ${++state}`)
    for (const {shown} of pages) await untilEqual('the update', () => shown.at(-1), `1:${state}`)
    return pages.map(({loads}) => loads).join() === before
  }

  for (const used of [0, 10_000]) {
    const next = await Postgres.start(t)
    await useTransactionIds(next, used)

    // The dump has a backlog, with an order that is already closed.
    shop.pauseOutbox()
    await postgres.query('insert into orders values (2, 0)')
    await postgres.query('delete from orders where id = 2')
    await next.query(await postgres.dump())
    const previous = postgres
    postgres = next
    shop.pointOutboxAt(next)
    await previous.stop()
    const opened = await open()
    pages.push(opened)
    shop.resumeOutbox()

    await until('updates that need no load', update)
    assert.doesNotMatch(opened.shown.join(), /2:/)
  }
})

/** Compares two lists with their table through random writes, backlogs and loads. Returns the errors of the loads. */
async function checkRandomWrites(t, shop, {role = 'postgres', isVisible = () => true, replicas = []} = {}) {
  t.diagnostic(`SEED=${SEED}`)
  const random = new Random(SEED)
  const {postgres, client, pauseOutbox, resumeOutbox} = shop
  await postgres.query(CREATE_TRIGGERS)
  const [reader, ...replicaReaders] = await Promise.all([postgres, ...replicas].map(connect))
  await reader.query(`set role ${role}`)
  const table = new TableHistory(isVisible)
  const writers = await Promise.all([1, 2, 3].map(async () => new Writer(await connect(postgres), table)))
  const pages = [undefined, (row) => row.version].map((version) => new Page(client, reader, table, version))

  for (let round = 1; round <= ROUNDS; round++) {
    if (!random.oneIn(3)) pauseOutbox()
    for (let step = 0; step < STEPS; step++) {
      const [writer, id, page] = [random.pick(writers), random.pick(IDS), random.pick(pages)]
      if (random.oneIn(10)) page.list.reload()
      else if (random.oneIn(4)) await page.advanceLoad(random.pick([reader, reader, ...replicaReaders]))
      else if (random.oneIn(30)) await writer.rollBack()
      else if (random.oneIn(5)) await writer.react(id, random.pick(['put', 'remove']), random.pick(TRIGGERS), random.pick(['put', 'remove']))
      else await writer[random.pick(['put', 'put', 'put', 'remove', 'undo', 'commit', 'commit'])](id)
    }
    resumeOutbox()

    // Transactions stay open across rounds. The last row shows that all earlier commits have arrived.
    for (const page of pages) await until('a load', async () => (await page.advanceLoad()) && page.rows)
    await postgres.query(`insert into orders values (0, ${round}) on conflict (id) do update set state = ${round}`)
    for (const page of pages) {
      await until('the last row', async () => (await page.advanceLoad()) && page.rows.get('0')?.state === round)
      assert.deepEqual(page.faults, [])
      const {rows} = await page.query()
      assert.deepEqual(new Map([...page.rows].filter(([id]) => id !== 'load')), new Map(rows.map((row) => [row.id, row])))
    }
  }
  return pages.flatMap(({loadErrors}) => loadErrors)
}

/** Starts a database with the recipe's trigger, a broker that reads its outbox, and a client. */
async function startShop(t) {
  const postgres = await Postgres.start(t)
  await postgres.query('create table orders (id bigint primary key, state int, version int not null default 1)')
  await postgres.query(execFileSync(REPL_BINARY, ['outbox', 'schema'], {encoding: 'utf8'}) + trigger)

  const folder = mkdtempDisposableSync(join(tmpdir(), 'repl-outbox-'))
  t.after(folder.remove)
  const urlFile = join(folder.path, 'url')
  const pointOutboxAt = ({url}) => writeFileSync(urlFile, url, {mode: 0o600})
  pointOutboxAt(postgres)

  const broker = await Broker.start(t, '--auto-create', '--outbox-url-file', urlFile)
  const client = createClient({url: broker.url})
  t.after(client.close)
  const pauseOutbox = () => process.kill(broker.pid, 'SIGSTOP')
  const resumeOutbox = () => process.kill(broker.pid, 'SIGCONT')
  return {postgres, client, pointOutboxAt, pauseOutbox, resumeOutbox}
}

/** Opens a session, which ends with its server. */
async function connect(postgres) {
  const {Client} = await import('pg')
  const session = new Client({host: postgres.env.PGHOST, port: postgres.port, user: 'postgres'}).on('error', () => {})
  await session.connect()
  return session
}

function useTransactionIds(postgres, count) {
  return postgres.query(`do $$ begin for n in 1..${count} loop perform pg_current_xact_id(); commit; end loop; end $$`)
}

/** What the writers have done to the table. Each write has a state of its own. */
class TableHistory {
  /** The committed states of each row, oldest first. A missing or hidden row is `undefined`. */
  states = new Map(IDS.map((id) => [id, [undefined]]))
  /** The writer whose transaction has locked a row. */
  locks = new Map()
  writes = 0

  constructor(isVisible) {
    this.isVisible = isVisible
  }
}

/** A session with one transaction at a time. It leaves locked rows alone, so that it never waits. */
class Writer {
  #session
  #table
  /** The writes of the open transaction, if there is one. */
  #writes

  constructor(session, table) {
    this.#session = session
    this.#table = table
  }

  put(id) {
    const {sql, state} = this.#statement('put', id)
    return this.#write(id, `savepoint s; ${sql}`, state)
  }

  remove(id) {
    return this.#write(id, this.#statement('remove', id).sql, undefined)
  }

  /** Puts or removes a row, and lets a trigger of that statement put or remove it again. */
  async react(id, action, trigger, reaction) {
    if (action === 'remove') await this.put(id)
    const outer = this.#statement(action, id)
    const nested = this.#statement(reaction, id)
    // A deletion may be published after the trigger's write, which then follows again.
    const states = action === 'remove' ? [undefined, nested.state, undefined] : [outer.state]
    await this.#write(id, `set local reaction.${trigger} = '${nested.sql}'; ${outer.sql}`, ...states, nested.state)
  }

  undo(id) {
    return this.#write(id, `savepoint s; delete from orders where id = ${id}; rollback to s`)
  }

  commit() {
    for (const [id, state] of this.#writes ?? []) this.#table.states.get(id).push(this.#table.isVisible(state) ? state : undefined)
    return this.#end('commit')
  }

  rollBack() {
    return this.#end('rollback')
  }

  /** A row that is inserted again starts at version 1. */
  #statement(action, id) {
    if (action === 'remove') return {sql: `delete from orders where id = ${id}`, state: undefined}
    const state = ++this.#table.writes
    const update = `update set state = ${state}, version = orders.version + 1`
    return {sql: `insert into orders values (${id}, ${state}) on conflict (id) do ${update}`, state}
  }

  async #write(id, statements, ...states) {
    if (this.#table.locks.getOrInsert(id, this) !== this) return
    if (!this.#writes) await this.#session.query('begin')
    this.#writes = [...(this.#writes ?? []), ...states.map((state) => [id, state])]
    await this.#session.query(statements)
  }

  async #end(statement) {
    await this.#session.query(statement)
    this.#writes = undefined
    for (const [id, writer] of this.#table.locks) if (writer === this) this.#table.locks.delete(id)
  }
}

/** A list whose loads the test advances. It checks that no row goes back, behind a load or an earlier change. */
class Page {
  faults = []
  loadErrors = []
  #reader
  #table
  /** The loads in progress. */
  #loads = []
  /** For each row, the index of the oldest state that the list may still show. */
  #oldest = IDS.map(() => 0)

  constructor(client, reader, table, version) {
    this.#reader = reader
    this.#table = table
    this.list = watchRows(client, 'orders', {
      version,
      load: () => new Promise((resolve) => this.#loads.push({resolve})),
      onChange: (rows) => this.#check(rows),
      onLoadError: (error) => this.loadErrors.push(error),
    })
  }

  async query(reader = this.#reader) {
    return (await reader.query({text: query, rowMode: 'array'})).rows[0][0]
  }

  /** Runs the query of the oldest load, or else responds with its result. Returns whether there was no load. */
  async advanceLoad(reader) {
    const [load] = this.#loads
    if (!load) return true

    if (load.result) {
      this.#loads.shift().resolve(load.result)
    } else {
      load.result = await this.query(reader)
      load.result.rows.push({id: 'load', newest: IDS.map((id) => this.#table.states.get(id).length - 1)})
    }
    return false
  }

  #check(rows) {
    this.rows = rows
    for (const [n, id] of IDS.entries()) {
      const states = this.#table.states.get(id)
      const oldest = Math.max(this.#oldest[n], rows.get('load').newest[n])
      const state = rows.get(id)?.state
      this.#oldest[n] = states.indexOf(state, oldest)
      if (this.#oldest[n] < 0) this.faults.push(`order ${id} went back to ${state}, from ${states[oldest]}`)
    }
  }
}
