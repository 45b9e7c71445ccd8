import assert from 'node:assert/strict'
import test from 'node:test'

import {substitute} from './support/document.js'
import {Shell} from './support/shell.js'
import {until} from './support/until.js'

test("a wait goes on while its condition reads what isn't there yet, and ends at any other error", async () => {
  const responses = [{}, {nodes: [1]}]
  assert.equal(await until('a node', () => responses.shift().nodes.length), 1)
  await assert.rejects(until('a node', () => assert.fail('it has exited')), /it has exited/)
})

test('a port is not replaced within another', () => {
  assert.equal(substitute('localhost:8000 localhost:18000', {8000: 20_000}), 'localhost:20000 localhost:18000')
})

test("a shell returns its commands' output and errors in order", async (t) => {
  assert.equal(await new Shell(t).run('echo 1; echo 2 >&2; echo 3; echo 4 >&2'), '1\n2\n3\n4\n')
})
