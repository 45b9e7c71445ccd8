import assert from 'node:assert/strict'
import {spawnSync} from 'node:child_process'
import {randomBytes} from 'node:crypto'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {createServer} from 'node:http'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import {text} from 'node:stream/consumers'
import test from 'node:test'
import {isDeepStrictEqual} from 'node:util'

import {Broker, freePorts, leaderOf, startCluster} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {Subscriber} from '../browser/support/subscriber.js'
import {until} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_GO, NO_PACKAGES, NO_PHP, NO_SDKS, SDKS_VENV} = process.env

const SECRET = newSecret()
const ROOMS = ['rooms:0', 'rooms:1']

const VERIFY_IN_PYTHON = `
import json, sys
from standardwebhooks import Webhook
json.dump(Webhook(sys.argv[1]).verify(sys.stdin.buffer.read(), json.loads(sys.argv[2])), sys.stdout)
`

const DECODE_IN_GO = `package main
import ("encoding/json"; "os")
func main() { var body any; if error := json.NewDecoder(os.Stdin).Decode(&body); error != nil { panic(error) } }
`

const guide = Document.of('docs/webhook.md')
const {start, program} = {...guide.codeBlocks('', 'sh', 'start'), ...guide.codeBlocks('A receiver', 'js', 'program')}
assert.deepEqual(guide.unusedBlocks(), [])

test("the guide's receiver prints what is published, while there are two secrets", {skip: NO_PACKAGES, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  await workspace.startBroker(start)
  await workspace.runInTerminal(`echo ${newSecret()} >>webhook.secret`).waitForSuccess()
  const receiver = workspace.runInTerminal(`npm install standardwebhooks\nnode --input-type=module <<'END'\n${program}END`)
  await workspace.runInTerminal(`repl pub orders:1 '"paid"' --server ${workspace.brokerUrl}`).waitForSuccess()
  await receiver.waitForOutput('orders:1 paid')
})

test('the libraries of Standard Webhooks accept a signature, but not with another secret or body', {skip: NO_PACKAGES || NO_SDKS}, async (t) => {
  const receiver = await Receiver.start(t)
  const node = await Broker.start(t, ...receiver.flags('news'))
  await node.create('news')
  const value = 'Grüße \u2028 👋'
  await node.publish('news', {value})
  const {body, headers} = await until('a request', () => receiver.requests[0])

  for (const verify of [verifyInJavaScript, verifyInPython]) {
    assert.equal((await verify(SECRET, body, headers)).messages[0].value, value)
    await assert.rejects(verify(newSecret(), body, headers), /No matching signature/)
    await assert.rejects(verify(SECRET, body.replace('news', 'fake'), headers), /No matching signature/)
  }
})

test('PHP, Python, Go and Node.js decode the body, whatever was published', {skip: NO_PHP || NO_GO || NO_SDKS}, async (t) => {
  const receiver = await Receiver.start(t)
  const node = await Broker.start(t, ...receiver.flags('news'))
  await node.create('news')
  const value = String.raw`["Great \ud83d", {"\u0000key": 1, "\ude00": 2}, 1e999, ${'9'.repeat(5000)}]`
  const sent = `{"value": ${value}}`
  const response = await fetch(`${node.url}/topics/news`, {method: 'POST', headers: {'content-type': 'application/json'}, body: sent})
  assert.equal(response.status, 201)
  const {body} = await until('a request', () => receiver.requests[0])
  assert.deepEqual(JSON.parse(body).messages[0].value, ['Great \ufffd', {'\ufffdkey': 1, '\ufffd': 2}, '1e999', '9'.repeat(5000)])

  const dir = mkdtempSync(join(tmpdir(), 'repl-decode-'))
  t.after(() => rmSync(dir, {recursive: true}))
  writeFileSync(join(dir, 'decode.go'), DECODE_IN_GO)
  for (const [program, ...args] of [
    ['php', '-r', 'json_decode(stream_get_contents(STDIN), false, 512, JSON_THROW_ON_ERROR);'],
    [`${SDKS_VENV}/bin/python`, '-c', 'import json, sys; json.dumps(json.load(sys.stdin.buffer), allow_nan=False, ensure_ascii=False).encode()'],
    ['go', 'run', join(dir, 'decode.go')],
  ]) {
    const decodes = (input) => spawnSync(program, args, {input}).status === 0
    assert.deepEqual([decodes(sent), decodes(body)], [false, true], program)
  }
})

test('a receiver that is down while the leader is killed ends up with the members that the nodes report', {skip: NO_PACKAGES}, async (t) => {
  const receiver = await Receiver.start(t)
  const nodes = await startCluster(t, '--presence-grace', '1s', ...receiver.flags('log'))
  await nodes[0].create('log')
  for (const name of ROOMS) await nodes[0].send('POST', '/topics', {name, presence: true, presenceLog: 'log'})

  /** The open streams. None reconnects, so a node takes its users with it. */
  const streams = new Set()
  let users = 0
  const members = () => [...streams].map(({member}) => member).sort()
  const settle = async (running) => {
    for (const node of running) await until('the members', async () => isDeepStrictEqual(await membersAt(node), members()))
  }
  /** Every third user leaves, and each node gets a new one for each room. */
  const comeAndGo = async (running) => {
    for (const stream of [...streams].filter((_, n) => n % 3 === 0)) {
      stream.subscriber.socket.destroy()
      streams.delete(stream)
    }
    for (const node of running) {
      for (const room of ROOMS) {
        const user = `user${users++}`
        const subscriber = new Subscriber(t, node, `/sse?topic=${room}&as=${user}`)
        await until('a stream', () => subscriber.isReady)
        streams.add({node, subscriber, member: `${room} ${user}`})
      }
    }
    await settle(running)
  }

  await comeAndGo(nodes)
  await until('the first members', async () => isDeepStrictEqual(await replay(receiver.requests), members()))
  await receiver.stop()
  await comeAndGo(nodes)
  const leader = await until('a leader', () => leaderOf(nodes))
  await leader.kill()
  for (const stream of streams) if (stream.node === leader) streams.delete(stream)
  await comeAndGo(nodes.filter((node) => node !== leader))
  await receiver.listen()
  await leader.run()
  await comeAndGo(nodes)
  await until('the same members', async () => isDeepStrictEqual(await replay(receiver.requests), members()))
})

/** Records the requests of a webhook, and acknowledges them. */
class Receiver {
  /** @type {{body: string, headers: import('node:http').IncomingHttpHeaders}[]} */
  requests = []
  #port = 0
  #dir = mkdtempSync(join(tmpdir(), 'repl-webhook-'))
  #server = createServer((request, response) => {
    const record = (body) => {
      this.requests.push({body, headers: request.headers})
      response.writeHead(204).end()
    }
    text(request).then(record, () => response.destroy())
  })

  static async start(t) {
    const receiver = new Receiver()
    t.after(async () => {
      await receiver.stop()
      rmSync(receiver.#dir, {recursive: true})
    })
    writeFileSync(join(receiver.#dir, 'secret'), SECRET)
    receiver.#port = await freePorts()
    await receiver.listen()
    return receiver
  }

  /** The flags of a node that sends these topics here. */
  flags(pattern) {
    return ['--webhook-url', `http://127.0.0.1:${this.#port}/`, '--webhook-match', pattern, '--webhook-secret-file', join(this.#dir, 'secret')]
  }

  listen() {
    return once(this.#server.listen(this.#port, '127.0.0.1'), 'listening')
  }

  stop() {
    this.#server.close().closeAllConnections()
    return once(this.#server, 'close')
  }
}

/** The members according to these requests. It checks that nothing is missing, and that joins and leaves alternate. */
async function replay(requests) {
  const members = new Set()
  let last = 0
  for (const {body, headers} of requests) {
    const {messages, gap} = await verifyInJavaScript(SECRET, body, headers)
    assert.equal(gap, undefined)
    for (const {seq, value} of messages) {
      if (seq <= last) continue
      assert.equal(seq, ++last)
      for (const {topic, user, event, members: count} of value.changes) {
        const member = `${topic} ${user}`
        assert.equal(event, members.delete(member) ? 'left' : 'joined', member)
        if (event === 'joined') members.add(member)
        assert.equal(count, [...members].filter((each) => each.startsWith(topic)).length)
      }
    }
  }
  return [...members].sort()
}

/** The members according to a node. */
async function membersAt(node) {
  const lists = await Promise.all(ROOMS.map((room) => node.get(`/topics/${room}/presence`)))
  return lists.flatMap(({topic, members = []}) => members.map(({id}) => `${topic} ${id}`)).sort()
}

async function verifyInJavaScript(secret, body, headers) {
  // Imported here, so that tests can be skipped if it is not installed.
  const {Webhook} = await import('standardwebhooks')
  return new Webhook(secret).verify(body, headers)
}

async function verifyInPython(secret, body, headers) {
  const args = ['-c', VERIFY_IN_PYTHON, secret, JSON.stringify(headers)]
  const {status, stdout, stderr} = spawnSync(`${SDKS_VENV}/bin/python`, args, {input: body, encoding: 'utf8'})
  if (status !== 0) throw new Error(stderr)
  return JSON.parse(stdout)
}

function newSecret() {
  return `whsec_${randomBytes(32).toString('base64')}`
}
