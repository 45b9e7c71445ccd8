import assert from 'node:assert/strict'
import test from 'node:test'

import {Broker, freePorts} from './support/broker.js'
import {browse, openPage, skip, subscribe} from './support/page.js'
import {skipWithout, startProxy} from './support/proxy.js'
import {until} from './support/until.js'

test('a page of a foreign origin can neither subscribe nor publish', {skip}, async (t) => {
  const node = await Broker.start(t, '--insecure')
  await node.create('news')
  const page = await openPage(t, {host: 'other.example'})
  const stream = await subscribe(page, `${node.url}/sse?topic=news`)
  await until('a refusal', async () => (await stream.state()).readyState === 'closed')
  const published = page.evaluate(async (url) => {
    const headers = {'Content-Type': 'application/json'}
    return (await fetch(url, {method: 'POST', headers, body: '{"value": 1}'})).status
  }, `${node.url}/topics/news`)
  await assert.rejects(published, /Failed to fetch/)
  assert.equal((await node.get('/topics/news')).messages, 0)
})

test('a page of an origin allowed by --cors-origin can subscribe, resume and publish', {skip}, async (t) => {
  const page = await openPage(t, {host: 'other.example'})
  const origin = await page.evaluate(() => location.origin)
  const node = await Broker.start(t, '--insecure', '--cors-origin', origin)
  await node.create('news')
  const stream = await subscribe(page, `${node.url}/sse?topic=news`)
  await stream.next('repl.ready')
  const publish = (value) => page.evaluate(async ({url, value}) => {
    const headers = {'Content-Type': 'application/json', 'Idempotency-Key': `key ${value}`}
    return (await fetch(url, {method: 'POST', headers, body: JSON.stringify({value})})).json()
  }, {url: `${node.url}/topics/news`, value})
  const first = await publish('first')
  await stream.message(first.id)
  await node.kill()
  await until('the page to notice', async () => (await stream.state()).failed > 0)
  await node.run()
  const second = await publish('second')
  await stream.message(second.id)
  assert.deepEqual((await stream.messages()).map(({data}) => data), [first, second])
})

test('behind a plain proxy, a node without a key tells a public page why it refuses, and logs it', {skip: skip || skipWithout('nginx')}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const port = await freePorts()
  await startProxy(t, 'nginx', `daemon off; pid pid; error_log stderr; events {} http {
    access_log off;
    server {
      listen 127.0.0.1:${port};
      location = /page { default_type text/html; return 200 '<!doctype html><title>empty</title>'; }
      location / { proxy_pass ${node.url}; }
    }
  }`, port)
  const site = `http://other.example:${port}`

  // A GET to the page's own origin has only `Referer`. A DELETE to another origin needs a preflight.
  for (const page of [await browse(t, `${site}/page`), await openPage(t, {host: 'other.example'})]) {
    for (const method of ['GET', 'DELETE']) {
      const {status, code, detail} = await page.evaluate(
        async ({url, method}) => (await fetch(url, {method})).json(),
        {url: `${site}/topics/news`, method},
      )
      assert.deepEqual({status, code}, {status: 403, code: 'local-only'})
      assert.match(detail, /--insecure/)
    }
  }

  assert.equal((await node.get('/topics/news')).name, 'news')
  const isRefusal = (line) => line.includes(site) && line.includes('--insecure')
  await until('the refusal in the log', () => node.log().split('\n').some(isRefusal))
})
