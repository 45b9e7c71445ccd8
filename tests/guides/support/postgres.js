import {execFile, execFileSync, spawn} from 'node:child_process'
import {once} from 'node:events'
import {appendFileSync, chownSync, mkdtempSync, readdirSync, rmSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import {promisify} from 'node:util'

import {Balancer} from '../../browser/support/balancer.js'
import {freePorts} from '../../browser/support/broker.js'
import {until} from '../../browser/support/until.js'

/** Debian keeps the server's programs off the PATH, in a folder for each version. */
const VERSIONS = '/usr/lib/postgresql'

/** PostgreSQL refuses to run as root, so it then runs as `nobody`. */
const OWNER = process.getuid() === 0 ? {uid: 65534, gid: 65534} : {}

/** A PostgreSQL server: a real process. Over TCP, it asks for passwords. */
export class Postgres {
  port = 0
  #dir = mkdtempSync(join(tmpdir(), 'repl-postgres-'))
  /** @type {import('node:child_process').ChildProcess | undefined} */
  #server

  /**
   * Starts an empty server. It is removed after the test.
   *
   * @param {import('node:test').TestContext} t
   * @param {string} [host] Where it listens. It accepts clients of the same subnet.
   */
  static async start(t, host = '127.0.0.1') {
    const args = '--username=postgres --auth-local=trust --auth-host=scram-sha-256 --encoding=UTF8 --no-locale'
    return Postgres.#startAfter(t, host, 'initdb', args.split(' '))
  }

  /**
   * Starts a streaming replica of this server.
   *
   * @param {import('node:test').TestContext} t
   */
  startStandby(t) {
    return Postgres.#startAfter(t, '127.0.0.1', 'pg_basebackup', ['--write-recovery-conf', '--checkpoint=fast', '--dbname', this.url])
  }

  /** Starts a server on the data directory that a program creates. */
  static async #startAfter(t, host, creator, args) {
    const postgres = new Postgres()
    const dir = postgres.#dir
    postgres.port = await freePorts()
    if (OWNER.uid) chownSync(dir, OWNER.uid, OWNER.gid)
    execFileSync(program(creator), [...args, '--no-sync', '--pgdata', dir], {...OWNER, cwd: dir, stdio: 'pipe'})
    appendFileSync(join(dir, 'pg_hba.conf'), 'host all all samenet scram-sha-256\n')

    const settings = ['-D', dir, '-k', dir, '-h', host, '-p', String(postgres.port), '-c', 'fsync=off', '-c', 'wal_level=logical']
    const server = spawn(program('postgres'), settings, {...OWNER, cwd: dir, stdio: ['ignore', 'ignore', 'pipe']})
    postgres.#server = server
    t.after(async () => {
      await postgres.stop()
      rmSync(dir, {recursive: true})
    })
    let log = ''
    server.stderr.setEncoding('utf8').on('data', (text) => (log += text))
    await until('PostgreSQL', () => {
      if (server.exitCode !== null) throw new Error(`PostgreSQL has exited; its log is:\n${log}`)
      return postgres.query('select 1').catch(() => false)
    })
    return postgres
  }

  /** With these variables, PostgreSQL's clients connect as the superuser. */
  get env() {
    return {PGHOST: this.#dir, PGPORT: String(this.port), PGUSER: 'postgres', PGDATABASE: 'postgres'}
  }

  /** The URL with which the superuser connects. */
  get url() {
    return `postgresql://postgres@/postgres?host=${this.#dir}&port=${this.port}`
  }

  /**
   * Starts a relay whose connections can fall silent. After `exports`, a terminal's clients use it as the superuser.
   *
   * @param {import('node:test').TestContext} t
   */
  async startRelay(t) {
    await this.query("alter user postgres password 'secret'")
    const relay = await Balancer.start(t, [this])
    return {relay, exports: `export PGHOST=127.0.0.1 PGPORT=${new URL(relay.url).port} PGPASSWORD=secret\n`}
  }

  async stop() {
    if (this.#server?.kill('SIGQUIT')) await once(this.#server, 'exit')
  }

  /** Returns the statements that restore the database. */
  async dump() {
    const {stdout} = await promisify(execFile)(program('pg_dump'), ['--inserts'], {env: this.env})
    // Only psql's scripts may have its backslash commands.
    return stdout.replaceAll(/^\\.*/gm, '')
  }

  /**
   * Runs statements as the superuser, and returns their rows as text.
   *
   * @param {string} sql
   */
  async query(sql) {
    const args = ['--no-psqlrc', '--quiet', '--tuples-only', '--no-align', '--command', sql]
    return (await promisify(execFile)(program('psql'), args, {env: this.env})).stdout.trim()
  }
}

/** @param {string} name */
function program(name) {
  return join(VERSIONS, String(Math.max(...readdirSync(VERSIONS).map(Number))), 'bin', name)
}
