// Verdaccio and pypiserver on loopback, and a user who knows no other registry.
import {execFileSync, spawn} from 'node:child_process'
import {realpathSync, symlinkSync, writeFileSync} from 'node:fs'
import {join} from 'node:path'

import {LONG_TIMEOUT_ENV, freePorts} from '../browser/support/broker.js'
import {WAIT_TIMEOUT_MS, until} from '../browser/support/until.js'
import {ROOT, newFolder, sh} from './support.js'

const {INSTALLERS} = process.env

/** The only programs of the user besides the installers of Python. Neither Rust nor `repl` is among them. */
const PROGRAMS = newFolder()
for (const name of ['node', 'npm', 'npx', 'sh', 'bash', 'stty']) symlinkSync(sh(ROOT, `type -P ${name}`).trim(), join(PROGRAMS, name))
// uvx takes no Python of a virtual environment.
if (!process.env.NO_INSTALLERS) symlinkSync(realpathSync(join(INSTALLERS, 'python')), join(PROGRAMS, 'python3'))

const [npmPort, indexPort] = [await freePorts(), await freePorts()]
const NPM = `http://127.0.0.1:${npmPort}`
const INDEX = `http://127.0.0.1:${indexPort}`

/** The variables of a new user. They have none of the settings and tokens of whoever runs the tests. */
export function newUser() {
  const HOME = newFolder()
  writeFileSync(join(HOME, '.npmrc'), `registry=${NPM}\n${NPM.replace('http:', '')}/:_authToken=none\naudit=false\nupdate-notifier=false\n`)
  const index = {PIP_INDEX_URL: `${INDEX}/simple`, UV_DEFAULT_INDEX: `${INDEX}/simple`, UV_PYTHON_DOWNLOADS: 'never'}
  const twine = {TWINE_REPOSITORY_URL: INDEX, TWINE_USERNAME: 'owner', TWINE_PASSWORD: 'none'}
  return {HOME, TMPDIR: newFolder(), PATH: `${PROGRAMS}:${INSTALLERS}`, ...index, ...twine, ...LONG_TIMEOUT_ENV}
}

/**
 * Runs commands with the variables of a user and no others, and returns their output. Throws if one fails.
 *
 * @param {Record<string, string>} env
 * @param {string} commands
 */
export function runAs(env, commands, cwd = env.HOME) {
  return execFileSync('bash', ['--norc', '-ec', commands], {cwd, env, encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'], timeout: WAIT_TIMEOUT_MS})
}

/**
 * Starts both registries, empty. Anybody may publish, and neither asks another registry.
 *
 * @param {import('node:test').TestContext} t
 */
export async function startRegistries(t) {
  const folder = newFolder()
  const settings = {storage: 'npm', max_body_size: '200mb', web: {enable: false}, packages: {'**': {access: '$all', publish: '$all'}}}
  writeFileSync(join(folder, 'verdaccio.yaml'), JSON.stringify(settings))
  const commands = [
    [join(ROOT, 'tests/packages/node_modules/.bin/verdaccio'), '--config', 'verdaccio.yaml', '--listen', `127.0.0.1:${npmPort}`],
    ['pypi-server', 'run', '--interface', '127.0.0.1', '--port', indexPort, '--disable-fallback', '--authenticate', '.', '--passwords', '.', newFolder()],
  ]
  for (const [program, ...args] of commands) {
    const registry = spawn(program, args, {cwd: folder, env: newUser(), stdio: 'ignore'})
    t.after(() => registry.kill('SIGKILL'))
  }
  for (const url of [`${NPM}/-/ping`, INDEX]) await until(url, async () => (await fetch(url)).ok)
}
