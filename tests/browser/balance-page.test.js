// The page of examples/balance. Unlike balance.test.js, this needs no idle cores.

import assert from 'node:assert/strict'
import {spawn} from 'node:child_process'
import {once} from 'node:events'
import test from 'node:test'

import {Broker} from './support/broker.js'
import {browse, skip} from './support/page.js'

const MAIN = new URL('../../examples/balance/main.js', import.meta.url).pathname

test('the page of the balance demo shows nodes only while it knows their state', {skip}, async (t) => {
  const node = await Broker.start(t)
  const demo = spawn(process.execPath, [MAIN], {env: {PORT: '0', BROKERS: node.url}, stdio: ['ignore', 'pipe', 'inherit']})
  t.after(() => demo.kill('SIGKILL'))
  const [url] = /http\S+/.exec(await once(demo.stdout, 'data'))
  const page = await browse(t, `${url}?utm_source=mail`)
  const up = page.getByText(`${node.url}: up`)
  const showsNoNode = async (reason) => {
    await page.getByRole('status').filter({hasText: `The state of the nodes is unknown. ${reason}`}).waitFor()
    assert.equal(await page.getByRole('listitem').count(), 0)
  }
  await up.waitFor()

  await node.kill()
  await showsNoNode('')
  await node.run()
  await up.waitFor()

  // A demo that hangs doesn't even refuse connections.
  demo.kill('SIGSTOP')
  await showsNoNode('The demo doesn’t respond.')
  demo.kill('SIGKILL')
  await page.getByRole('button', {name: 'Connect 30 clients'}).click()
  await page.getByText('That failed.').waitFor()
  assert.deepEqual(await page.pageErrors(), [])
})
