import assert from 'node:assert/strict'
import {execFileSync, spawnSync} from 'node:child_process'
import test from 'node:test'

/** In a namespace: the name of the test to run. */
const CHOSEN = process.env.TEST_IN_OWN_NETWORK

/**
 * Declares a test that runs in a network namespace, which has only loopback and these addresses, and in a mount namespace.
 * The test's file is run again there, since a process can't enter one.
 *
 * @param {string} name
 * @param {{addresses: string[], skip: string | false}} options
 * @param {(t: import('node:test').TestContext) => Promise<void>} body
 */
export function testInOwnNetwork(name, {addresses, skip}, body) {
  if (CHOSEN === undefined) {
    test(name, {skip: process.env.NO_NETWORK ?? skip}, () => {
      // With NODE_TEST_CONTEXT, it would report in the binary format of `node --test`.
      const env = {...process.env, NODE_TEST_CONTEXT: undefined, TEST_IN_OWN_NETWORK: name}
      const command = ['--net', '--mount', process.execPath, '--test-reporter=tap', process.argv[1]]
      const {stdout, stderr} = spawnSync('unshare', command, {env, encoding: 'utf8'})
      assert.ok(stdout.includes('# pass 1\n# fail 0\n'), stdout + stderr)
    })
  } else if (CHOSEN === name) {
    execFileSync('ip', ['link', 'set', 'lo', 'up'])
    for (const address of addresses) execFileSync('ip', ['address', 'add', `${address}/32`, 'dev', 'lo'])
    test(name, body)
  }
}
