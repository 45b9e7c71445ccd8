import assert from 'node:assert/strict'
import test from 'node:test'

import {createClient, watchRows} from '../../clients/ts/dist/index.js'
import {Document} from '../browser/support/document.js'
import {untilEqual} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const guide = Document.of('docs/outbox.md')
const {start, publish, trigger, query, policy, refused, takeOver} = {
  ...guide.codeBlocks('Set it up', 'sh', 'start'),
  ...guide.codeBlocks('Set it up', 'sql', 'publish'),
  ...guide.codeBlocks('A live list', 'sql', 'trigger', 'query'),
  ...guide.codeBlocks('A live list', 'sh', 'policy'),
  ...guide.codeBlocks('Rejected rows', 'sql', 'refused'),
  ...guide.codeBlocks('Failures', 'sql', 'takeOver'),
}
assert.deepEqual(guide.unusedBlocks(), [])

test('the commands for the outbox do what its page says', {skip: process.env.NO_POSTGRES, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const psql = (sql) => `psql --set ON_ERROR_STOP=1 <<'END'\n${sql}\nEND\n`
  const postgres = await workspace.createDatabase(t, psql('create table orders (id bigint primary key deferrable, state text)'))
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
  const load = async () => JSON.parse(await postgres.query(query))
  let shown
  const list = watchRows(createClient({url}), 'orders', {load, onChange: (rows) => (shown = rows)})
  t.after(list.unsubscribe)
  for (const statement of [
    "insert into orders select id, 'paid' from generate_series(1, 3000) id",
    "update orders set state = 'sent' where id < 5",
    'delete from orders where id > 10',
    'update orders set id = 99 where id = 1',
    'update orders set id = 11 - id where id in (5, 6)',
    "update orders set state = repeat('ü', 100000) where id = 2",
    'begin; delete from orders; rollback; delete from orders where id = 2',
    "insert into orders select 1870000000000000000 + n, 'paid' from generate_series(1, 5) n",
    'delete from orders where id = 1870000000000000003',
    'truncate orders',
    "create role clerk; grant insert on orders, repl_outbox to clerk; set role clerk; insert into orders values (1, 'unread')",
    `grant select on orders to clerk; alter table orders enable row level security; create policy add on orders for insert with check (true);
      set role clerk; insert into orders values (2, 'hidden')`,
  ]) {
    await postgres.query(statement)
    await untilEqual(statement, () => shown, new Map((await load()).rows.map((row) => [String(row.id), row])))
  }
}
