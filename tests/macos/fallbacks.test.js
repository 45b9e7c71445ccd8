import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'
import {delimiter, dirname} from 'node:path'
import test from 'node:test'

import {freePorts, LONG_TIMEOUT_ENV, REPL_BINARY} from '../browser/support/broker.js'
import {Shell} from '../browser/support/shell.js'
import {until} from '../browser/support/until.js'

const ENV = {...LONG_TIMEOUT_ENV, PATH: dirname(REPL_BINARY) + delimiter + process.env.PATH}

test('a node says once that it is not for production, and raises 256 descriptors to what a Mac allows', async (t) => {
  const [terminal, port] = [new Shell(t, ENV), await freePorts()]
  const pid = await terminal.run(`ulimit -Sn 256; repl --listen 127.0.0.1:${port} >log 2>&1 & echo $!`)
  await until('a node', async () => (await fetch(`http://127.0.0.1:${port}/readyz`)).ok)
  assert.match(readFileSync(`/proc/${pid.trim()}/limits`, 'utf8'), /^Max open files +10240 /m)
  const log = await terminal.run('kill $!; wait $!; cat log')
  assert.equal(log.match(/in production, run repl on Linux/g)?.length, 1)
  assert.doesNotMatch(log, /descriptors/)
})

test("a socket's path that only Linux would take is refused with its cause", async (t) => {
  const output = await new Shell(t, ENV).run(`repl config check --admin-socket ${'s'.repeat(104)} || true`)
  assert.match(output, /--admin-socket/)
  assert.match(output, /\b103\b/)
})

test('`repl dev` starts although TMPDIR has no room for a socket, and keeps a message while a node is killed', async (t) => {
  const [terminal, port] = [new Shell(t, ENV), await freePorts(3)]
  const third = `--server http://127.0.0.1:${port + 20}`
  await terminal.run(`ulimit -Sn 256; export TMPDIR=$PWD/${'t'.repeat(100)}; mkdir $TMPDIR; mkfifo keys; exec 3<>keys`)
  terminal.start(`repl dev --port ${port} -- --auto-create <keys`)
  try {
    await until('three voters', () => terminal.output.includes('node 3 is a voter'))
    await terminal.run(`repl pub hello '"before"' ${third}; printf 1 >&3`)
    await until('a dead node', () => fetch(`http://127.0.0.1:${port}/livez`).then(() => false, () => true))
    await terminal.run(`repl pub hello '"after"' ${third}; printf 1 >&3`)
    const history = async () => (await fetch(`http://127.0.0.1:${port}/topics/hello/messages`)).text()
    await until('both messages', async () => /"before".*"after"/s.test(await history()))
  } finally {
    await terminal.run('printf q >&3; wait')
  }
})
