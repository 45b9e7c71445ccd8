// The npm packages and wheels that carry the program. release.test.js runs these tests, so that both share one release.
import assert from 'node:assert/strict'
import {spawn, spawnSync} from 'node:child_process'
import {once} from 'node:events'
import {mkdirSync, readdirSync, symlinkSync} from 'node:fs'
import {constants, machine} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {Broker, REPL_BINARY, freePorts} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {until} from '../browser/support/until.js'
import {newUser, runAs, startRegistries} from './registries.js'
import {ROOT, checkClient, checkPythonClient, newProject, read, sh} from './support.js'

const {NO_INSTALLERS, NO_NPM_REGISTRY, NO_PYTHON} = process.env
const {version} = JSON.parse(read(ROOT, 'package.json'))
const {npm, pip} = Document.of('docs/install.md').codeBlocks('With npm or pip', 'sh', 'npm', 'pip')
const {publish} = Document.of('deploy/README.md').codeBlocks('A release', 'sh', 'publish')

const NPX = 'npx --yes @repl-broker/cli'
const HOW_TO_BUILD = /no program for .*Build it with Rust.*cargo install --locked --git \S+ repl/s

/** @param {string} release The folder of `make packages`. */
export function testInstallers(release) {
  const fromFiles = (commands) => substitute(commands, {'/path/to/packages': release})

  test('npm installs the program from files', async (t) => {
    const [user, project] = [newUser(), newProject()]
    const output = runAs({...user, npm_config_offline: 'true'}, `npm install ${release}/repl-broker-client-*.tgz\n${fromFiles(npm)}`, project)
    assert.ok(output.endsWith(`repl ${version}\n`), output)
    assert.doesNotMatch(read(project, 'package-lock.json'), /hasInstallScript/)
    const repl = join(project, 'node_modules/.bin/repl')

    await t.test('the test broker finds it outside of the PATH', () => checkClient(project, user))

    await t.test('arguments, output and exit code are those of the program', () => {
      const outcome = (program) => {
        const {status, stdout, stderr} = spawnSync(program, ['--no such "flag"'], {env: user, encoding: 'utf8'})
        return {status, stdout, stderr}
      }
      assert.deepEqual(outcome(repl), {...outcome(REPL_BINARY), status: 2})
    })

    await t.test('a node takes SIGHUP, and stops in order at SIGTERM', async (t) => {
      const node = await startNode(t, user, repl)
      node.process.kill('SIGHUP')
      node.process.kill('SIGTERM')
      assert.deepEqual(await node.closed, [0, null])
    })

    await t.test('a signal to the whole process group counts once, and a later one ends the node at once', async (t) => {
      const seed = await Broker.start(t, '--bootstrap')
      const node = await startNode(t, user, `${repl} --join ${seed.peer} --drain-window 1h`)
      // The node waits for this client to move.
      const client = start(t, {...user, PATH: process.env.PATH}, `curl --silent --no-buffer '${node.url}/sse?topic=news'`)
      await until('a stream', () => client.output.includes('repl.ready'))
      process.kill(-node.process.pid, 'SIGINT')
      await until('a drain', () => client.output.includes('repl.move') || node.process.exitCode !== null)
      await until('its end', () => !node.process.kill('SIGTERM'))
      assert.deepEqual(await node.closed, [128 + constants.signals.SIGTERM, null])
    })

    await t.test('the command dies of the signal that the program dies of', async (t) => {
      const node = await startNode(t, user, repl)
      const subscriber = start(t, user, `${repl} sub news --server ${node.url}`)
      await until('a stream', async () => (await (await fetch(`${node.url}/streams`)).json()).streams.length > 0)
      subscriber.process.kill('SIGTERM')
      assert.deepEqual(await subscriber.closed, [null, 'SIGTERM'])
    })

    await t.test('SIGKILL leaves no node behind', async (t) => {
      const node = await startNode(t, user, repl)
      node.process.kill('SIGKILL')
      await untilGone(node.url)
    })

    await t.test('on another platform the error names the way to build it, and that build then runs', () => {
      const onMac = `node --import 'data:text/javascript,Object.defineProperty(process, "platform", {value: "darwin"})' ${repl}`
      checkFallback(onMac)
    })
  })

  test('pip installs the program from files, and the test broker finds it outside of the PATH', {skip: NO_PYTHON}, () => {
    const install = `pip install ${release}/repl_broker-*.whl\nrepl() { venv/bin/repl "$@"; }\n${fromFiles(pip)}`
    checkPythonClient(install, newUser())
  })

  test('published as deploy/README.md says', {skip: NO_NPM_REGISTRY || NO_INSTALLERS}, async (t) => {
    await startRegistries(t)
    runAs(newUser(), substitute(publish, {'target/packages': release}))

    const user = newUser()
    for (const command of [NPX, 'uvx --from repl-broker-cli repl', 'pipx run --spec repl-broker-cli repl']) {
      await t.test(`\`${command}\` goes from nothing to a first message, and leaves no node after SIGTERM`, async (t) => {
        const node = await startNode(t, user, command)
        runAs(user, `echo '"hello"' | ${command} pub news --server ${node.url}`)
        assert.equal((await (await fetch(`${node.url}/topics/news/messages`)).json()).messages[0].value, 'hello')
        node.process.kill('SIGTERM')
        await untilGone(node.url)
      })
    }

    await t.test('under npx, `repl dev` reads single keys, and Ctrl-C ends its nodes and restores the terminal', async (t) => {
      const port = await freePorts()
      const env = {...user, COMMANDS: `trap : INT; stty -g; ${NPX} dev --nodes 1 --port ${port}; stty -g`}
      const terminal = start(t, env, `python -c 'import os, pty; pty.spawn(["bash", "-c", os.environ["COMMANDS"]])'`)
      const starts = () => terminal.output.split('node 1 is ready').length - 1
      await until('a node', () => starts() === 1)
      terminal.process.stdin.write('1')
      await until('a killed node', () => terminal.output.includes('node 1 has exited'))
      terminal.process.stdin.write('1')
      await until('a restart', () => starts() === 2)
      terminal.process.stdin.write('\x03')
      await terminal.closed
      const [before, after] = terminal.output.match(/(\w+:){20,}\w+/g)
      assert.equal(after, before)
      await untilGone(`http://127.0.0.1:${port}`)
      assert.deepEqual(readdirSync(user.TMPDIR).filter((name) => name.startsWith('repl-dev-')), [])
    })

    await t.test('without optional dependencies the error names the missing package', () => {
      const commands = 'npm install --omit optional @repl-broker/cli; node_modules/.bin/repl'
      assert.throws(() => runAs(user, commands, newProject()), {status: 1, stderr: /@repl-broker\/cli-linux-\w+, which has the program, is not/})
    })

    await t.test('a Mac gets a wheel that names the way to build the program, and so does Alpine unless it is static', () => {
      const install = (platform) => {
        runAs(user, `uv pip install --target ${platform} --python-platform ${platform} repl-broker-cli`)
        return join(user.HOME, platform)
      }
      const mac = install('aarch64-apple-darwin')
      checkFallback(`PYTHONPATH=${mac} ${mac}/bin/repl`)
      const isStatic = !sh(ROOT, `readelf --dynamic ${REPL_BINARY}`).includes('libc.so')
      assert.equal(read(install(`${machine()}-unknown-linux-musl`), 'bin/repl').startsWith('\x7fELF'), isStatic)
    })
  })
}

/** Asserts that a command says how to build the program, and runs it once that is done. */
function checkFallback(command) {
  const user = newUser()
  assert.throws(() => runAs(user, `${command} --version`), {status: 1, stderr: HOW_TO_BUILD})
  mkdirSync(join(user.HOME, '.cargo/bin'), {recursive: true})
  symlinkSync(REPL_BINARY, join(user.HOME, '.cargo/bin/repl'))
  assert.equal(runAs(user, `${command} --version`), `repl ${version}\n`)
}

/** Starts a command in a process group of its own, which is killed after the test. */
function start(t, env, command) {
  const child = spawn('bash', ['--norc', '-c', `exec ${command} 2>&1`], {cwd: env.HOME, env, detached: true})
  const started = {process: child, closed: once(child, 'close'), output: ''}
  child.stdout.setEncoding('utf8').on('data', (text) => (started.output += text))
  t.after(() => spawnSync('bash', ['-c', `kill -KILL -- -${child.pid}`], {stdio: 'ignore'}))
  return started
}

/** Starts a node with an empty data directory, and waits until it serves. */
async function startNode(t, env, command) {
  const port = await freePorts()
  const url = `http://127.0.0.1:${port}`
  const node = start(t, env, `${command} --auto-create --listen 127.0.0.1:${port} --data-dir ${port}`)
  await until(`${command} serves`, async () => {
    assert.equal(node.process.exitCode, null, node.output)
    return (await fetch(`${url}/readyz`)).ok
  })
  return Object.assign(node, {url})
}

function untilGone(url) {
  return until('the end of the node', () => fetch(`${url}/livez`).then(() => false, () => true))
}
