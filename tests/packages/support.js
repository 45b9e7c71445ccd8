import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {dirname, join} from 'node:path'
import {fileURLToPath} from 'node:url'

import {LONG_TIMEOUT_ENV, REPL_BINARY, freePorts} from '../browser/support/broker.js'
import {Shell} from '../browser/support/shell.js'
import {WAIT_TIMEOUT_MS, until} from '../browser/support/until.js'

export const ROOT = fileURLToPath(new URL('../../', import.meta.url))

const SCRATCH = mkdtempSync(join(tmpdir(), 'repl-packages-'))
process.on('exit', () => rmSync(SCRATCH, {recursive: true}))

/** pip gets the dependencies that the client is tested with, and these tools to build the wheels. */
const VERSIONS = join(SCRATCH, 'versions.txt')
const tested = readFileSync(join(ROOT, 'clients/python/requirements.txt'), 'utf8').match(/^\w\S*==\S+/gm)
writeFileSync(VERSIONS, process.env.NEWEST ? '' : [...tested, 'flit_core==4.2.0', 'wheel==0.48.0'].join('\n'))
const PIP_SETTINGS = {PIP_CONSTRAINT: VERSIONS, PIP_BUILD_CONSTRAINT: VERSIONS, PIP_COMPILE: 'false'}

/** Variables with which a test broker finds the program. */
const WITH_PROGRAM = {...process.env, PATH: `${dirname(REPL_BINARY)}:${process.env.PATH}`}

/** An empty folder outside of the checkout. */
export const newFolder = () => mkdtempSync(join(SCRATCH, 'repl-test-'))

/** @type {(...path: string[]) => string} */
export const read = (...path) => readFileSync(join(...path), 'utf8')

/**
 * Runs commands in a folder, and returns their output. Throws if one fails.
 *
 * @param {string} cwd
 * @param {string} commands
 * @param {Record<string, string>} [env]
 */
export function sh(cwd, commands, env) {
  const options = {cwd, env: {...process.env, ...PIP_SETTINGS, ...env}, encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe']}
  return execFileSync('bash', ['-eo', 'pipefail', '-c', commands], options)
}

/** A repository with the files of the last commit. It has no history, which each installation would copy. */
export function newClone() {
  const clone = newFolder()
  sh(clone, `git -c 'safe.directory=*' -C "$ROOT" archive HEAD | tar --extract
    git init --quiet && git add --all --force
    git -c user.name=test -c user.email=test@example.org commit --quiet --no-gpg-sign --message test`, {ROOT})
  return clone
}

/**
 * Makes a release, with the quickest compression, and returns its folder.
 *
 * @param {string} checkout
 * @param {string} [variables] For make.
 */
export function makePackages(checkout, variables = '') {
  const folder = newFolder()
  sh(checkout, `make packages PROGRAM="${REPL_BINARY}" PACKAGES=${folder} COMPARE=no ${variables}`, {DPKG_DEB_COMPRESSOR_LEVEL: '0', GZIP: '-1'})
  return folder
}

/** An empty npm project. */
export function newProject() {
  const project = newFolder()
  writeFileSync(join(project, 'package.json'), '{"type": "module"}')
  return project
}

/**
 * Starts a node, and returns its URL. The URL has a host name, which a static binary must resolve too.
 *
 * @param {import('node:test').TestContext} t
 * @param {string} command
 */
export async function serve(t, command) {
  const port = await freePorts()
  new Shell(t, LONG_TIMEOUT_ENV).start(`${command} --auto-create --listen 127.0.0.1:${port}`)
  await until(`${command} serves`, async () => (await fetch(`http://127.0.0.1:${port}/readyz`).catch(() => {}))?.ok)
  return `http://localhost:${port}`
}

/**
 * Asserts that a binary publishes a message, and receives it.
 *
 * @param {string} binary
 * @param {string} url
 */
export function checkBinary(binary, url) {
  // `--exit-at-ready` exits once the subscriber has caught up.
  const commands = `${binary} pub news --text hello >&2; ${binary} sub news --from earliest --exit-at-ready --output json`
  assert.equal(JSON.parse(sh(SCRATCH, commands, {REPL_SERVER: url})).value, 'hello')
}

/**
 * Asserts that the client in a project is complete, starts a broker, publishes a message, and receives it.
 *
 * @param {string} project
 * @param {Record<string, string>} [env] The variables of the client's process.
 */
export function checkClient(project, env = WITH_PROGRAM) {
  const installed = join(project, 'node_modules/@repl-broker/client')
  assert.equal(read(installed, 'LICENSE'), read(ROOT, 'LICENSE'))
  assert.match(read(installed, 'README.md'), /^# @repl-broker\/client\n/)
  for (const file of read(installed, 'package.json').match(/\.\/dist\/[^"]+/g)) assert.ok(read(installed, file), file)
  assert.equal(sh(project, 'ls node_modules'), '@repl-broker\n', 'it has no dependencies')
  assert.doesNotMatch(read(installed, 'package.json'), /@repl-broker\/cli\b/)

  const script = `
    import {createClient} from '@repl-broker/client'
    import {signToken} from '@repl-broker/client/server'
    import {startBroker} from '@repl-broker/client/testing'
    const {url, secret} = await startBroker({args: ['--auto-create']})
    const client = createClient({url, token: await signToken(secret, {service: true, publish: 'news', subscribe: 'news'})})
    const received = new Promise((resolve) => client.subscribe('news', resolve, {from: 'earliest'}))
    await client.publish('news', 'hello')
    console.log((await received).value)
    client.close()`
  writeFileSync(join(project, 'main.js'), script)
  assert.equal(execFileSync('node', ['main.js'], {cwd: project, env, encoding: 'utf8', timeout: WAIT_TIMEOUT_MS}), 'hello\n')
}

/**
 * Asserts that a command installs a Python client that is complete, starts a broker, publishes a message, and receives it.
 *
 * @param {string} install Its `pip` installs into a new virtual environment.
 * @param {Record<string, string>} [env] The variables of the client's process.
 * @param {string} [python] The program that creates the environment.
 */
export function checkPythonClient(install, env = WITH_PROGRAM) {
  const project = newFolder()
  sh(project, `python3 -m venv --without-pip venv; pip() { "$PIP" --python venv "$@"; }; ${install}`)
  const licence = sh(project, 'cd venv/lib/*/site-packages; cat repl_broker/py.typed repl_broker-*/licenses/LICENSE')
  assert.equal(licence, read(ROOT, 'LICENSE'))

  const script = `from repl_broker import Client, sign_token
from repl_broker.testing import start_broker
with start_broker(args=["--auto-create"]) as broker:
    client = Client(broker.url, token=sign_token(broker.secret, service=True, publish="news", subscribe="news"))
    client.publish("news", "hello")
    print(next(client.subscribe("news", after="earliest")).value)`
  const options = {cwd: project, env, encoding: 'utf8', timeout: WAIT_TIMEOUT_MS}
  assert.equal(execFileSync(join(project, 'venv/bin/python'), ['-W', 'error::DeprecationWarning', '-c', script], options), 'hello\n')
}
