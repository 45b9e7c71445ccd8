import {mkdirSync, mkdtempSync, rmSync, symlinkSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {delimiter, join, resolve} from 'node:path'
import {fileURLToPath} from 'node:url'

import {freePorts, LONG_TIMEOUT_ENV, REPL_BINARY} from '../../browser/support/broker.js'
import {substitute} from '../../browser/support/document.js'
import {until} from '../../browser/support/until.js'
import {withLockedPackages} from './packages.js'
import {Postgres} from './postgres.js'
import {Terminal} from './terminal.js'

/** Longest time for one guide, with its installations. Generous: only a failure takes that long. */
export const TIMEOUT_MS = 900_000

const REPOSITORY = new URL('../../..', import.meta.url)

/** The paths with which guides install the clients. */
const CLONE = {'file:///path/to/repl': REPOSITORY.href, '/path/to/repl/clients': fileURLToPath(new URL('clients', REPOSITORY))}

const ENV = {
  ...LONG_TIMEOUT_ENV,
  PROJECTS: fileURLToPath(new URL('../projects', import.meta.url)),
  npm_config_audit: 'false',
  PIP_COMPILE: 'false',
  DOTNET_CLI_TELEMETRY_OPTOUT: '1',
  DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE: 'true',
  DOTNET_GENERATE_ASPNET_CERTIFICATE: 'false',
  // No compiler that outlives the test.
  UseSharedCompilation: 'false',
  // Servers print their address at once, and as plain text.
  PYTHONUNBUFFERED: '1',
  NO_COLOR: '1',
}

/** An empty directory in which a guide is followed, with free ports in place of 7375, 8000 and 5432. */
export class Workspace {
  #root = mkdtempSync(join(tmpdir(), 'repl-guide-'))
  /** @type {Terminal[]} */
  #terminals = []
  #brokerPort = 0
  #pagePort = 0
  /** @type {Postgres | undefined} */
  #postgres
  /** @type {Record<string, string>} */
  #names = {}

  /** @param {import('node:test').TestContext} t */
  static async create(t) {
    const workspace = new Workspace()
    t.after(() => workspace.#remove())
    workspace.#brokerPort = await freePorts()
    workspace.#pagePort = await freePorts()
    for (const name of ['bin', 'work']) mkdirSync(join(workspace.#root, name))
    symlinkSync(resolve(REPL_BINARY), join(workspace.#root, 'bin/repl'))
    return workspace
  }

  get brokerUrl() {
    return `http://127.0.0.1:${this.#brokerPort}`
  }

  get pageUrl() {
    return `http://127.0.0.1:${this.#pagePort}`
  }

  /**
   * Replaces these words too, in all later commands.
   *
   * @param {Record<string, string>} names
   */
  rename(names) {
    this.#names = names
  }

  /**
   * Pastes commands into a new terminal, with locked packages in place of those that they install.
   *
   * @param {string} commands
   */
  runInTerminal(commands) {
    const PATH = join(this.#root, 'bin') + delimiter + process.env.PATH
    const env = {...process.env, ...ENV, ...this.#postgres?.env, PATH, REPL_LISTEN: `127.0.0.1:${this.#brokerPort}`}
    const ports = {7375: this.#brokerPort, 8000: this.#pagePort, ...(this.#postgres && {5432: this.#postgres.port})}
    const here = withLockedPackages(substitute(commands, {...ports, ...this.#names, ...CLONE}))
    const terminal = new Terminal(here, {cwd: join(this.#root, 'work'), env})
    this.#terminals.push(terminal)
    return terminal
  }

  /**
   * Starts PostgreSQL, which later commands use, and runs these as its superuser.
   *
   * @param {import('node:test').TestContext} t
   * @param {string} commands
   */
  async createDatabase(t, commands) {
    this.#postgres = await Postgres.start(t)
    await this.runInTerminal(commands).waitForSuccess()
    return this.#postgres
  }

  /** @param {string} commands The last one runs the broker. */
  async startBroker(commands) {
    const terminal = this.runInTerminal(commands)
    await terminal.waitForOutput(`:${this.#brokerPort}`)
    await until('a broker', async () => (await get(`${this.brokerUrl}/readyz`))?.ok)
    return terminal
  }

  /**
   * Starts a web server, and returns the URL of its page.
   *
   * @param {string} commands The last one runs the server.
   */
  async serve(commands, host = '127.0.0.1') {
    const url = `http://${host}:${this.#pagePort}`
    const terminal = this.runInTerminal(commands)
    await terminal.waitForOutput(url)
    const response = await until('a web server', async () => {
      const response = await get(url)
      // Nuxt answers 503 while it starts.
      return response?.status !== 503 && response
    })
    if (!response.ok) throw new Error(`${response.status} ${await response.text()}\n${terminal.output}`)
    return url
  }

  async #remove() {
    await Promise.all(this.#terminals.map((terminal) => terminal.close()))
    rmSync(this.#root, {recursive: true})
  }
}

/** @param {string} url */
function get(url) {
  return fetch(url).catch(() => undefined)
}
