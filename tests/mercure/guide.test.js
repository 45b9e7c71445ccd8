// The recipes of docs/mercure.md for pages and proxies.
import assert from 'node:assert/strict'
import {once} from 'node:events'
import {readFileSync} from 'node:fs'
import {get} from 'node:http'
import {test} from 'node:test'
import {runInNewContext} from 'node:vm'

import {Broker, freePorts} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {runProxy, skipWithout} from '../browser/support/proxy.js'
import {until} from '../browser/support/until.js'
import {HUB_PATH, SECRETS, keyFlags, sign} from './support/hub.js'

test('a user stays listed if their old subscription ends after the new one begins', {skip: process.env.NO_PACKAGES}, async (t) => {
  const {EventSource} = await import('eventsource')
  const node = await Broker.start(t, ...keyFlags(t), '--mercure-subscriptions')

  async function subscribe(name, topic) {
    const token = sign(SECRETS.subscribe, 'JWT', {mercure: {subscribe: ['*'], payload: {name}}})
    const source = new EventSource(`${node.url}${HUB_PATH}?${new URLSearchParams({topic})}`, {
      fetch: (url, init) => fetch(url, {...init, headers: {...init.headers, Authorization: `Bearer ${token}`}}),
    })
    t.after(() => source.close())
    await once(source, 'open')
    return source
  }

  const {recipe} = Document.of('docs/mercure.md').codeBlocks('Active subscriptions', 'js', 'recipe')
  const stream = await subscribe('Bob', `${HUB_PATH}/subscriptions/room/{subscriber}`)
  const lists = []
  runInNewContext(recipe, {stream, showOnline: (names) => lists.push([...names])})

  // A restart causes the same order of updates, but takes a minute.
  const sources = [await subscribe('Ada', 'room'), await subscribe('Ada', 'room')]
  await until('both subscriptions to begin', () => lists.length === 2)
  for (const source of sources) source.close()
  await until('both subscriptions to end', () => lists.length === 4)
  assert.deepEqual(lists, [['Ada'], ['Ada'], ['Ada'], []])
})

test('a page subscribes through an nginx with a named upstream', {skip: skipWithout('nginx')}, async (t) => {
  const node = await Broker.start(t, ...keyFlags(t), '--mercure-anonymous', '--advertise', 'https://app.example')
  const guide = readFileSync(new URL('../../docs/mercure.md', import.meta.url), 'utf8')
  const [directive] = guide.match(/proxy_set_header .*?;/)
  const port = await freePorts()
  const configuration = `daemon off; pid pid; error_log stderr; events {} http {
    access_log off;
    upstream hub { server 127.0.0.1:${node.port}; }
    server { listen 127.0.0.1:${port}; location /.well-known/ { proxy_pass http://hub; ${directive} } }
  }`
  const url = `http://127.0.0.1:${port}`
  await runProxy(t, 'nginx', configuration, () => fetch(url).catch(() => undefined))

  const [response] = await once(get(`${url}${HUB_PATH}?topic=news`, {headers: {Host: 'app.example'}}), 'response')
  response.destroy()
  assert.equal(response.statusCode, 200)
})
