import {spawn} from 'node:child_process'
import {randomUUID} from 'node:crypto'
import {once} from 'node:events'
import {mkdtempSync, openSync, readFileSync, rmSync} from 'node:fs'
import {createServer} from 'node:net'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {until} from './until.js'

export const REPL_BINARY = process.env.PROGRAM ?? new URL('../../../target/debug/repl', import.meta.url).pathname

/** Long enough for an election on a busy machine. */
export const LONG_TIMEOUT_ENV = {REPL_PUBLISH_TIMEOUT: '1m'}

/** A node: a real process, whose ports and data directory survive restarts. */
export class Broker {
  program = REPL_BINARY
  #dir = mkdtempSync(join(tmpdir(), 'repl-browser-'))
  #args
  #process

  constructor(port, args) {
    this.port = port
    this.url = `http://127.0.0.1:${port}`
    this.peer = `127.0.0.1:${port + 1}`
    this.#args = ['--listen', `127.0.0.1:${port}`, '--data-dir', join(this.#dir, 'data'), ...args]
  }

  /** Prepares a node without starting it. It is removed after the test. */
  static async prepare(t, ...args) {
    const broker = new Broker(await freePorts(), args)
    t.after(async () => {
      await broker.kill()
      rmSync(broker.#dir, {recursive: true})
    })
    return broker
  }

  /** Starts a node, and waits until it is ready. */
  static async start(t, ...args) {
    const broker = await Broker.prepare(t, ...args)
    await broker.run()
    return broker
  }

  get dataDir() {
    return join(this.#dir, 'data')
  }

  get pid() {
    return this.#process.pid
  }

  /** Starts the process without waiting. */
  spawn() {
    const log = openSync(join(this.#dir, 'log'), 'a')
    this.#process = spawn(this.program, this.#args, {env: {...process.env, ...LONG_TIMEOUT_ENV}, stdio: ['ignore', 'ignore', log]})
  }

  /** Starts the process, and waits until the node is ready. */
  async run() {
    this.spawn()
    await until('a node that serves', () => this.isReady()).catch((error) => {
      error.message += `\nat ${this.url}, signal ${this.#process.signalCode}:\n${this.log()}`
      throw error
    })
  }

  async isReady() {
    if (this.#process.exitCode !== null) throw new Error(`the node has exited; its log ends with:\n${this.log()}`)
    return (await fetch(`${this.url}/readyz`).catch(() => undefined))?.ok
  }

  /** Kills the process without warning, as the kernel does when memory runs out. */
  async kill() {
    if (!this.#process || this.#process.exitCode !== null || this.#process.signalCode !== null) return
    this.#process.kill('SIGKILL')
    await once(this.#process, 'exit')
  }

  /** Shuts the process down, and waits until it has exited. */
  async stop() {
    const ended = once(this.#process, 'exit')
    this.#process.kill('SIGTERM')
    await ended
  }

  /** Runs a `repl cluster` command on this node. */
  async clusterCommand(...command) {
    const args = ['cluster', ...command, '--data-dir', join(this.#dir, 'data')]
    const child = spawn(this.program, args, {stdio: ['ignore', 'ignore', 'pipe']})
    let stderr = ''
    child.stderr.setEncoding('utf8').on('data', (text) => (stderr += text))
    const [code] = await once(child, 'close')
    if (code !== 0) throw new Error(`repl cluster ${command.join(' ')} ended with ${code}: ${stderr}`)
  }

  /** The last lines of the node's log. */
  log() {
    return readFileSync(join(this.#dir, 'log'), 'utf8').split('\n').slice(-20).join('\n')
  }

  async get(path) {
    return (await fetch(this.url + path)).json()
  }

  async send(method, path, body, headers = {}) {
    const response = await fetch(this.url + path, {
      method,
      headers: {'Content-Type': 'application/json', ...headers},
      body: body && JSON.stringify(body),
    })
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${await response.text()}`)
    return response.status === 204 ? undefined : response.json()
  }

  create(name, retention) {
    return this.send('POST', '/topics', {name, retention})
  }

  /** Uses an idempotency key, so that a publish during a change of leader is stored once. */
  publish(topic, message, headers = {'Idempotency-Key': randomUUID()}) {
    return this.send('POST', `/topics/${encodeURIComponent(topic)}`, message, headers)
  }

  delete(topic) {
    return this.send('DELETE', `/topics/${encodeURIComponent(topic)}`)
  }
}

/** The leader among these nodes, as reported by the first that knows one. */
export async function leaderOf(nodes) {
  for (const node of nodes) {
    const cluster = await node.get('/cluster').catch(() => undefined)
    const known = cluster?.nodes.find(({id}) => id === cluster.leader)
    const found = nodes.find(({url}) => url === known?.clientUrl)
    if (found) return found
  }
  return undefined
}

/** Starts a cluster of three voters. */
export async function startCluster(t, ...args) {
  const seed = await Broker.start(t, '--bootstrap', ...args)
  const joiner = () => Broker.start(t, '--join', seed.peer, ...args)
  const nodes = [seed, await joiner(), await joiner()]
  await threeVoters(seed)
  return nodes
}

/** Waits until this node's cluster has three voters. */
export async function threeVoters(node) {
  await until('three voters', async () => {
    const {nodes} = await node.get('/cluster')
    return nodes.length === 3 && nodes.every(({role}) => role !== 'learner')
  })
}

/**
 * Finds two free ports, for clients and for other nodes, and returns the first. Each additional node's ports are offset
 * by 10. They are below the ephemeral range, so they stay free while a node is down.
 */
export async function freePorts(nodes = 1) {
  for (;;) {
    // Above 10080, which `fetch` and browsers refuse.
    const port = 10_100 + 2 * Math.floor(Math.random() * 10_000)
    const ports = Array.from({length: nodes}, (_, n) => [port + 10 * n, port + 10 * n + 1]).flat()
    if ((await Promise.all(ports.map(async (each) => (await reserve(each)) && isFree(each)))).every(Boolean)) return port
  }
}

/** Keeps all tests on this machine from picking a port again until this process ends, by holding an abstract socket. */
function reserve(port) {
  const lock = createServer().listen(`\0repl-test-port-${port}`).unref()
  return once(lock, 'listening').then(() => true, () => false)
}

async function isFree(port) {
  const server = createServer().listen(port, '127.0.0.1')
  const isListening = await once(server, 'listening').then(() => true, () => false)
  if (isListening) await once(server.close(), 'close')
  return isListening
}
