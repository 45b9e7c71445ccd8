import {execFileSync} from 'node:child_process'

import {expect, onTestFinished, test} from 'vitest'

import {skipWithout} from '../../../tests/browser/support/proxy.js'
import {createClient, type Client, type SchemalessOptions} from '../src/index.js'
import {startNginx, startScanner} from './support/buffering.js'
import {bundle} from './support/bundle.js'
import {Chromium, noBrowser} from './support/chromium.js'
import {collect, values} from './support/client.js'
import {startNode, until, untilEqual} from './support/cluster.js'
import {ALL_HELD} from './support/scanner.js'

function start(options: SchemalessOptions): Client {
  const client = createClient(options)
  client.onState(() => {})
  onTestFinished(client.close)
  return client
}

const transportOf = ({state}: Client): string | false => state.kind === 'live' && (state.transport ?? 'stream')

const block = (ms: number): unknown => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)

const PUBLISH = `fetch(process.argv[1], {method: 'POST', headers: {'Content-Type': 'application/json'}, body: '{"value": 1}'})`

test('a client polls for as long as a proxy holds any part of its stream back', async () => {
  const node = await startNode('--auto-create', '--keep-alive', '2s')
  await Promise.all(
    ALL_HELD.map(async (held) => {
      const scanner = await startScanner(node.url, held)
      const client = start({url: scanner.url, keepAliveMs: 2_000, answerMs: 5_000})
      const seen = collect(client, held, 'earliest')
      const sent: number[] = []
      const exchangeUntil = (transport: string): Promise<unknown> =>
        until(`${transport} after a proxy has held ${held}`, async () => {
          const hasSwitched = transportOf(client) === transport
          sent.push(sent.length)
          await node.publish(held, {value: sent.at(-1)})
          await untilEqual('the messages', () => values(seen), sent)
          return hasSwitched
        })
      await exchangeUntil('polling')
      scanner.held = undefined
      await exchangeUntil('stream')
    }),
  )
})

test('a client stops polling on a link that is slow to start each response', async () => {
  const node = await startNode('--auto-create', '--keep-alive', '2s')
  const scanner = await startScanner(node.url, 'everything')
  const client = start({url: scanner.url, keepAliveMs: 2_000})
  collect(client, 'news')
  await untilEqual('the transport', () => transportOf(client), 'polling')
  Object.assign(scanner, {held: undefined, delayMs: 3_000})
  await untilEqual('the transport', () => transportOf(client), 'stream')
})

test('a blocked event loop is not mistaken for a proxy that buffers', async () => {
  const node = await startNode('--auto-create')
  let hasChecked = false
  const client = start({
    url: node.url,
    async fetch(input, init) {
      const response = await fetch(input, init)
      const {pathname, search} = new URL(response.url)
      if (search === '?check=buffering') block(3_000)
      hasChecked ||= pathname === '/livez'
      return response
    },
  })
  const seen: unknown[] = []
  await client.subscribe('jobs', ({value}) => seen.push(value)).ready
  // A late message starts a check. The event loop is blocked before the client can read the message.
  execFileSync(process.execPath, ['--eval', PUBLISH, `${node.url}/topics/jobs`])
  block(1_500)
  await until('the end of the check', () => hasChecked)
  await node.publish('jobs', {value: 2})
  await untilEqual('the messages', () => seen, [1, 2])
  expect(transportOf(client)).toBe('stream')
})

test('polls keep their connection, and report members and deletions once', async () => {
  const node = await startNode('--auto-create', '--presence', 'room', '--presence-grace', '1m')
  await node.create('room')
  await node.create('doc')
  const connectionHeaders: unknown[] = []
  const client = start({
    url: node.url,
    transport: 'polling',
    keepAliveMs: 1_000,
    async fetch(input, init) {
      const response = await fetch(input, init)
      connectionHeaders.push(response.headers.get('Connection'))
      return response
    },
  })
  const seen: unknown[] = []
  await client.presence('room', {onJoin: ({id}) => seen.push(id)}).ready
  await client.subscribe('doc', () => {}, {onDeleted: (topic) => seen.push(topic)}).ready
  collect(start({url: node.url, transport: 'polling', as: 'ada'}), 'room')
  await until('Ada', () => seen[0])
  await node.delete('doc')
  await until('the deletion', () => seen[1])
  const requests = connectionHeaders.length
  await until('three more polls', () => connectionHeaders.length >= requests + 3)
  expect(seen).toEqual(['ada', 'doc'])
  expect(connectionHeaders).not.toContain('close')
})

test.skipIf(noBrowser || skipWithout('nginx'))(
  'a page receives its messages behind an nginx that buffers',
  async () => {
    const node = await startNode('--auto-create', '--keep-alive', '3s')
    const url = await startNginx([node], true)
    const chromium = await Chromium.start({
      '/client.js': await bundle('src/index.ts'),
      '/shared.js': await bundle('src/shared/index.ts'),
      '/worker.js': await bundle('src/shared/worker.ts'),
      '/page': `<script type="module">
      import {createClient} from '/client.js'
      import {createSharedClient} from '/shared.js'
      globalThis.reports = [
        createClient({url: '${url}', keepAliveMs: 3000}),
        createSharedClient({url: '${url}', keepAliveMs: 3000}),
        createSharedClient({url: '${node.url}', transport: 'polling'}),
      ].map((client) => {
        const seen = []
        client.subscribe('news', ({value}) => seen.push(value), {from: 'earliest'})
        return () => seen + ' by ' + client.state.transport
      })
    </script>`,
    })
    const page = await chromium.open('/page')
    for (const [value, expected] of [
      [1, '1 by polling'],
      [2, '1,2 by polling'],
    ]) {
      await node.publish('news', {value})
      await untilEqual('the messages', () => page.evaluate('reports.map((report) => report())'), [
        expected,
        expected,
        expected,
      ])
    }
  },
)
