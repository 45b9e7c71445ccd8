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

test('a list is never older than its load, and misses no later change', {skip, timeout}, async (t) => {
  t.diagnostic(`SEED=${SEED}`)
  const random = new Random(SEED)
  const {postgres, client, pauseOutbox, resumeOutbox} = await startShop(t)
  const reader = await connect(postgres)
  const table = new TableHistory()
  const writers = await Promise.all([1, 2, 3].map(async () => new Writer(await connect(postgres), table)))
  const pages = [undefined, (row) => row.version].map((version) => new Page(client, reader, table, version))

  for (let round = 1; round <= ROUNDS; round++) {
    if (!random.oneIn(3)) pauseOutbox()
    for (let step = 0; step < STEPS; step++) {
      const [writer, id, page] = [random.pick(writers), random.pick(IDS), random.pick(pages)]
      if (random.oneIn(10)) page.list.reload()
      else if (random.oneIn(4)) await page.advanceLoad()
      else if (random.oneIn(30)) await writer.rollBack()
      else await writer[random.pick(['put', 'put', 'put', 'remove', 'undo', 'commit', 'commit'])](id)
    }
    resumeOutbox()

    // Transactions stay open across rounds. The last row shows that all earlier commits have arrived.
    for (const page of pages) await until('a load', async () => (await page.advanceLoad()) && page.rows)
    await reader.query('insert into orders values (0, $1) on conflict (id) do update set state = $1', [round])
    for (const page of pages) {
      await until('the last row', async () => (await page.advanceLoad()) && page.rows.get('0')?.state === round)
      assert.deepEqual(page.faults, [])
      const {rows} = await page.query()
      assert.deepEqual(new Map([...page.rows].filter(([id]) => id !== 'load')), new Map(rows.map((row) => [row.id, row])))
    }
  }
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
  /** The committed states of each row, oldest first. A missing row is `undefined`. */
  states = new Map(IDS.map((id) => [id, [undefined]]))
  /** The writer whose transaction has locked a row. */
  locks = new Map()
  writes = 0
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

  /** A row that is inserted again starts at version 1. */
  put(id) {
    const state = ++this.#table.writes
    const update = `update set state = ${state}, version = orders.version + 1`
    return this.#write(id, `savepoint s; insert into orders values (${id}, ${state}) on conflict (id) do ${update}`, [id, state])
  }

  remove(id) {
    return this.#write(id, `delete from orders where id = ${id}`, [id, undefined])
  }

  undo(id) {
    return this.#write(id, `savepoint s; delete from orders where id = ${id}; rollback to s`)
  }

  commit() {
    for (const [id, state] of this.#writes ?? []) this.#table.states.get(id).push(state)
    return this.#end('commit')
  }

  rollBack() {
    return this.#end('rollback')
  }

  async #write(id, statements, ...writes) {
    if (this.#table.locks.getOrInsert(id, this) !== this) return
    if (!this.#writes) await this.#session.query('begin')
    this.#writes = [...(this.#writes ?? []), ...writes]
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
      onLoadError: (error) => this.faults.push(error),
    })
  }

  async query() {
    return (await this.#reader.query({text: query, rowMode: 'array'})).rows[0][0]
  }

  /** Runs the query of the oldest load, or else responds with its result. Returns whether there was no load. */
  async advanceLoad() {
    const [load] = this.#loads
    if (!load) return true

    if (load.result) {
      this.#loads.shift().resolve(load.result)
    } else {
      load.result = await this.query()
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
