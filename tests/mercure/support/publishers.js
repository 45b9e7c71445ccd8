import assert from 'node:assert/strict'
import {spawn} from 'node:child_process'
import {once} from 'node:events'
import {createInterface} from 'node:readline'
import {fileURLToPath} from 'node:url'

import {SECRETS} from './hub.js'

/**
 * @typedef {{topics: string[], data: string, private?: boolean, id?: string, retry?: number}} Update
 * @typedef {(update: Update) => Promise<string>} Publish Publishes without retrying, and returns the update's id.
 *
 * @typedef {object} Publisher
 * @property {string} name
 * @property {string} [skip] Why it can't run.
 * @property {(t: import('node:test').TestContext, hub: string, token: string) => Publish} start
 */

/** @type {Publisher[]} */
export const PUBLISHERS = [
  // Needs no installation, so that subscribers are tested without PHP and Python too.
  {name: 'fetch', start: (_t, hub, token) => (update) => post(hub, token, update)},
  {
    name: 'symfony/mercure',
    skip: process.env.NO_SYMFONY,
    start: (t, hub, token) => startScript(t, 'php', 'publish.php', {MERCURE_URL: hub, MERCURE_JWT: token}),
  },
  {
    // Makes its own token, always for Mercure 0.x.
    name: 'mercure-publisher',
    skip: process.env.NO_PYTHON,
    start(t, hub) {
      const env = {MERCURE_URL: hub, MERCURE_JWT_SECRET: SECRETS.publish}
      return startScript(t, process.env.PYTHON ?? 'python3', 'publish.py', env)
    },
  },
]

async function post(hub, token, {topics, private: isPrivate, ...fields}) {
  const body = new URLSearchParams(fields)
  for (const topic of topics) body.append('topic', topic)
  if (isPrivate) body.append('private', 'on')
  const response = await fetch(hub, {method: 'POST', headers: {Authorization: `Bearer ${token}`}, body})
  const text = await response.text()
  assert.equal(response.status, 200, text)
  return text
}

/** @returns {Publish} */
function startScript(t, program, script, env) {
  const path = fileURLToPath(new URL(script, import.meta.url))
  // Without the rest of the environment, which may name a proxy.
  const child = spawn(program, [path], {env: {PATH: process.env.PATH, ...env}})
  const closed = once(child, 'close')
  t.after(async () => {
    child.kill('SIGKILL')
    await closed
  })
  let log = ''
  child.stderr.setEncoding('utf8').on('data', (text) => (log += text))
  // The next publish reports if the script has exited.
  child.stdin.on('error', () => {})
  const ids = createInterface({input: child.stdout})[Symbol.asyncIterator]()
  return async (update) => {
    child.stdin.write(`${JSON.stringify(update)}\n`)
    const {done, value: id} = await ids.next()
    if (!done) return id
    await closed
    throw new Error(`${script} has exited:\n${log}`)
  }
}
