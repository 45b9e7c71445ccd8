/// <reference types="node" />
/// <reference lib="esnext.disposable" preserve="true" />
import {spawn} from 'node:child_process'
import {randomBytes} from 'node:crypto'
import {once} from 'node:events'
import {mkdtemp, readFile} from 'node:fs/promises'
import {createRequire} from 'node:module'
import {tmpdir} from 'node:os'
import {join, resolve} from 'node:path'
import process from 'node:process'
import {setTimeout as sleep} from 'node:timers/promises'

import {checkOptions} from '../basics/known-options.js'

export interface BrokerOptions {
  /** The path of a settings file. */
  readonly config?: string | undefined
  /** Environment variables for the node. The node doesn't inherit this process's variables that start with `REPL_`. */
  readonly env?: Readonly<Record<string, string | undefined>> | undefined
  /** Flags for the node, such as `--auto-create`. */
  readonly args?: readonly string[] | undefined
  /** The path of the binary. Default: the binary in the package `@repl-broker/cli`, or else `repl` from the `PATH`. */
  readonly program?: string | undefined
}

/** A running node. `await using` stops it at the end of the block. */
export interface Broker extends AsyncDisposable {
  readonly url: string
  /** The key for `signToken`: random, unless `env` has `REPL_TOKEN_SECRET`. */
  readonly secret: string
  /** Stops the node, and deletes its data. */
  stop(): Promise<void>
}

const START_MS_MAX = 60_000
const POLL_MS = 10

/** The status of a shell that doesn't find a program. */
const NOT_FOUND = 127

/**
 * A shell script that runs the node until standard input closes, which also happens if the tests are killed. It then
 * prints the end of the log, and deletes the directory. The Python client has the same script.
 */
const SUPERVISOR = `
directory=$1; shift
"$@" >"$directory/log" 2>&1 &
node=$!
exec 3<&0
(read -r _ <&3; kill -KILL $node) &
wait $node; status=$?
kill $!
tail -n 20 "$directory/log"
rm -rf "$directory"
exit $status`

/**
 * Starts an empty node on free ports, and waits until it accepts requests. The node stops when this process exits,
 * unless you stop it earlier.
 *
 * @throws {Error} The binary is not installed, or doesn't start. The message says why.
 */
export async function startBroker(options: BrokerOptions = {}): Promise<Broker> {
  checkOptions('startBroker', options, ['config', 'env', 'args', 'program'])
  const {config, env, args = [], program = packagedProgram() ?? 'repl'} = options
  const directory = await mkdtemp(join(tmpdir(), 'repl-'))
  const readyFile = join(directory, 'ready')
  const secret = env?.['REPL_TOKEN_SECRET'] || randomBytes(32).toString('hex')

  const flags = ['--data-dir', join(directory, 'data'), '--ready-file', readyFile]
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith('REPL_'))
  // These defaults are environment variables, so they override the settings file, while `env` and `args` override them.
  const defaults = {
    REPL_CONFIG: config ?? '',
    REPL_TEMPORARY: 'true',
    REPL_LISTEN: '127.0.0.1:0',
    REPL_PEER_LISTEN: '127.0.0.1:0',
    REPL_LOG_FORMAT: 'text',
  }

  const supervisor = spawn('/bin/sh', ['-c', SUPERVISOR, 'sh', directory, program, ...flags, ...args], {
    env: {...Object.fromEntries(inherited), ...defaults, ...env, REPL_TOKEN_SECRET: secret},
    stdio: ['pipe', 'pipe', 'ignore'],
    // Ctrl-C must not end the supervisor before it has cleaned up.
    detached: true,
  })
  await once(supervisor, 'spawn')
  const closed = once(supervisor, 'close')
  let log = ''
  supervisor.stdout.setEncoding('utf8').on('data', (text) => (log += text))

  const stop = async (): Promise<void> => {
    supervisor.ref()
    supervisor.stdin.end()
    await closed
  }

  const url = await waitForUrl(readyFile, () => supervisor.exitCode === null)
  if (!url) {
    const status = supervisor.exitCode
    await stop()
    throw startError(program, status, log)
  }

  // A broker that nobody stops must not keep this process alive.
  supervisor.stdout.destroy()
  supervisor.unref()
  return {url, secret, stop, [Symbol.asyncDispose]: stop}
}

/**
 * Finds the binary of `@repl-broker/cli`, starting from the working directory and from the running script. It avoids
 * `import.meta`, which Jest can't parse.
 */
function packagedProgram(): string | undefined {
  for (const file of ['package.json', ...process.argv.slice(1, 2)]) {
    try {
      return (createRequire(resolve(file))('@repl-broker/cli') as {program?: string}).program
    } catch {
      // The package can't be resolved from this location.
    }
  }
  return undefined
}

/** Waits for the node's ready file. The timeout counts attempts, because tests may have frozen the clock. */
async function waitForUrl(readyFile: string, isRunning: () => boolean): Promise<string | undefined> {
  for (let waitedMs = 0; waitedMs < START_MS_MAX && isRunning(); waitedMs += POLL_MS) {
    const report = await readFile(readyFile, 'utf8').catch(() => sleep(POLL_MS))
    if (report) return (JSON.parse(report) as {url: string}).url
  }
  return undefined
}

function startError(program: string, status: number | null, log: string): Error {
  if (status === null) return new Error(`${program} was not ready within ${START_MS_MAX / 1_000} s:\n${log}`)
  if (status !== NOT_FOUND) return new Error(`${program} did not start:\n${log}`)
  return new Error(
    `${program} was not found. Install it with \`cargo install --locked --git URL repl\`, where URL is that of repl's ` +
      'repository, or from a release, which has a package for npm (docs/install.md). ' +
      'If it is not in the PATH, pass its path as `program`.',
  )
}
