import assert from 'node:assert/strict'
import test from 'node:test'

import {Document} from '../browser/support/document.js'
import {until, untilEqual} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_GO, NO_GO_EXAMPLES, NO_POSTGRES} = process.env
const skip = NO_GO || NO_GO_EXAMPLES

const README = Document.of('clients/go/README.md')
const {install, broker, connect, publish, subscribe, prepare, worker, library, receiver} = {
  ...README.codeBlocks('Start', 'sh', 'install', 'broker'),
  ...README.codeBlocks('Start', 'go', 'connect'),
  ...README.codeBlocks('Publish', 'go', 'publish'),
  ...README.codeBlocks('Subscribe', 'go', 'subscribe'),
  ...README.codeBlocks('A worker', 'sh', 'prepare'),
  ...README.codeBlocks('A worker', 'go', 'worker'),
  ...README.codeBlocks('The webhook', 'sh', 'library'),
  ...README.codeBlocks('The webhook', 'go', 'receiver'),
}
const {webhookBroker} = Document.of('docs/webhook.md').codeBlocks('', 'sh', 'webhookBroker')

test("every block of the Go client's README has a test", () => {
  assert.deepEqual(README.unusedBlocks(), [])
})

test('a project outside the checkout publishes and subscribes', {skip, timeout}, async (t) => {
  const workspace = await setUp(t, broker)
  const publisher = workspace.runInTerminal(run(publish))
  await publisher.waitForSuccess()
  assert.match(publisher.output, /^<nil> 1\nfalse true\ntrue true\neyJ\S+$/m)
  await workspace.runInTerminal(run(subscribe)).waitForOutput('orders {"id":1}\norders {"id":2}\nuser:ada "Your order is paid"\n')
})

test('workers ship each order once, also two at a time, after a kill, and after the database has gone silent', {skip: skip || NO_POSTGRES, timeout}, async (t) => {
  const workspace = await setUp(t, broker)
  const postgres = await workspace.createDatabase(t, `${prepare}${save('main.go', worker)}go build -o worker`)
  const order = (first, last) =>
    workspace.runInTerminal(`export REPL_TOKEN=$(repl token create --secret-file secret --service --publish orders)
      seq -f '{"value": {"id": %g}}' ${first} ${last} | repl pub orders --jsonl --server http://127.0.0.1:7375`)
  const shipped = (count) =>
    untilEqual('the shipments', () => postgres.query('select count(*), count(distinct order_id) from shipments'), `${count}|${count}`)

  await order(1, 100).waitForSuccess()
  const workers = [workspace.runInTerminal('./worker'), workspace.runInTerminal('./worker')]
  await shipped(100)
  await order(101, 200).waitForSuccess()
  await Promise.all(workers.map((each) => each.close()))
  await order(201, 300).waitForSuccess()
  const {relay, exports} = await postgres.startRelay(t)
  const cutOff = workspace.runInTerminal(`${exports}./worker`)
  await shipped(300)

  // A frozen worker's session holds the cursor's lock, as one does whose connection is lost.
  workspace.runInTerminal("psql --command 'begin; lock shipments; select pg_sleep(900)'")
  const locker = await until('the lock', () => postgres.query("select pid from pg_stat_activity where wait_event = 'PgSleep'"))
  await order(301, 301).waitForSuccess()
  await until('a transaction', () => postgres.query("select 1 from pg_stat_activity where wait_event = 'relation'"))
  cutOff.pause()
  relay.fallSilent()
  await postgres.query(`select pg_terminate_backend(${locker})`)
  workspace.runInTerminal('until ./worker; do :; done')
  await shipped(301)

  cutOff.resume()
  await until('an error', () => /deadline exceeded|timeout/.test(cutOff.output))
  await cutOff.waitForExit()
})

test('the receiver takes the webhook, and rejects a request without its signature', {skip, timeout}, async (t) => {
  const workspace = await setUp(t, webhookBroker)
  const terminal = workspace.runInTerminal(`touch secret\n${library}${run(receiver)}`)
  await workspace.runInTerminal('repl pub orders:1 12 --server http://127.0.0.1:7375').waitForSuccess()
  await terminal.waitForOutput('orders:1 12')
  const response = await fetch(`${workspace.pageUrl}/repl`, {method: 'POST', body: '{"messages": []}'})
  assert.equal(response.status, 400)
})

test("a release takes the module's path from the repository's URL", {skip, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const terminal = workspace.runInTerminal(`set -e
    old=$(go -C /path/to/repl/clients/go list -m)
    git -c 'safe.directory=*' -C /path/to/repl/clients/.. ls-files -z | tar -C /path/to/repl/clients/.. --null -cT - | tar -x
    git init --quiet && git add .
    sed -i 's|^repository = .*|repository = "https://example.com/Owner/name"|' Cargo.toml
    clients/go/set-path
    go -C clients/go vet ../ts/tests/chaos/actor.go
    echo "module $(go -C clients/go list -m), old path in $(git grep -lF "$old" | wc -l) files"`)
  await terminal.waitForSuccess()
  assert.match(terminal.output, /^module example.com\/Owner\/name\/clients\/go, old path in 0 files$/m)
})

async function setUp(t, broker) {
  const workspace = await Workspace.create(t)
  await workspace.runInTerminal(`${install}${save('connect.go', connect)}`).waitForSuccess()
  await workspace.startBroker(broker)
  return workspace
}

const save = (name, code) => `cat >${name} <<'END'\n${code}END\n`

const run = (code) => `${save('main.go', code)}go run .`
