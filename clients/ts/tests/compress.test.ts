import {randomBytes} from 'node:crypto'
import {once} from 'node:events'
import {createServer, get, type ServerResponse} from 'node:http'
import type {AddressInfo} from 'node:net'

import {expect, onTestFinished, test} from 'vitest'

import {createClient, history, response, type Client, type SchemalessOptions} from '../src/index.js'
import {bundle} from './support/bundle.js'
import {Chromium, noBrowser} from './support/chromium.js'
import {collect, values} from './support/client.js'
import {startNode, until, type Broker} from './support/cluster.js'

/** The ways in which a stream can lose its end, and with it the trailer of gzip. */
const CUTS = {
  breaks: (response: ServerResponse) => response.destroy(),
  'is ended by a proxy': (response: ServerResponse) => response.end(),
}

test('streams, answers and pages of history are compressed if the option says so', async () => {
  const {url} = await startNode('--auto-create')
  const encodings = async (options: Partial<SchemalessOptions>, topic: string): Promise<unknown[]> => {
    const found: unknown[] = []
    const client = open({
      url,
      ...options,
      async fetch(input, init) {
        const response = await fetch(input, init)
        if (/\/(sse|messages)\?/.test(`${input}`)) found.push(response.headers.get('Content-Encoding'))
        return response
      },
    })
    await client.publish(topic, 'ü', {end: true})
    for await (const {value} of client.subscribe(topic, {from: 'earliest'})) expect(value).toBe('ü')
    expect(await (await response(client, topic)).text()).toContain('data: ü\n\n')
    expect(await readHistory(client, topic)).toEqual(['ü'])
    return found
  }
  expect(await encodings({compress: true}, 'a')).toEqual(['gzip', 'gzip', 'gzip'])
  expect(await encodings({}, 'b')).toEqual([null, null, null])
})

test.each(Object.entries(CUTS))('a compressed stream that %s within a message loses nothing', async (_, cut) => {
  const node = await startNode('--auto-create')
  const proxy = await startProxy(node)
  const client = open({url: proxy.url, compress: true})
  const seen = collect(client)
  await until('a stream', () => client.state.kind === 'live')
  const published: string[] = []
  for (let n = 0; n < 6; n++) {
    if (n === 3) proxy.cuts.push(cut)
    // Each value refers to the one before, and has a part of its own.
    published.push(`${'Grüße, 世界 🌍 '.repeat(100)}${randomBytes(500).toString('hex')}`)
    await node.publish('news', {value: published[n]})
    await until('the message', () => seen.messages.length > n)
  }
  expect(values(seen)).toEqual(published)
  expect(proxy.encodings).toEqual(['gzip', 'gzip'])
})

test.skipIf(noBrowser)('the stream that tabs share is compressed', async () => {
  const node = await startNode('--auto-create')
  await node.publish('news', {value: 'ü'})
  const proxy = await startProxy(node)
  const chromium = await Chromium.start({
    '/shared.js': await bundle('src/shared/index.ts'),
    '/worker.js': await bundle('src/shared/worker.ts'),
  })
  const page = await chromium.open()
  const value = await page.evaluate(`import('/shared.js').then(async ({createSharedClient}) => {
    const client = createSharedClient({url: '${proxy.url}', compress: true})
    for await (const {value} of client.subscribe('news', {from: 'earliest'})) return value
  })`)
  expect(value).toBe('ü')
  expect(proxy.encodings).toEqual(['gzip'])
})

function open(options: SchemalessOptions): Client {
  const client = createClient({backoffMinMs: 1, backoffMaxMs: 20, ...options})
  onTestFinished(() => client.close())
  return client
}

async function readHistory(client: Client, topic: string): Promise<unknown[]> {
  const found: unknown[] = []
  for await (const {value} of history(client, topic)) found.push(value)
  return found
}

/** Records the `Content-Encoding` of streams. If `cuts` has an entry, it gets a stream after half of its next chunk. */
async function startProxy(node: Broker) {
  const encodings: unknown[] = []
  const cuts: ((response: ServerResponse) => void)[] = []
  const server = createServer(({url = '', headers}, response) => {
    get(node.url + url, {headers}, (upstream) => {
      response.writeHead(upstream.statusCode ?? 502, upstream.headers).on('close', () => upstream.destroy())
      if (!url.startsWith('/sse?topic')) return void upstream.pipe(response)
      encodings.push(upstream.headers['content-encoding'])
      upstream.on('data', (chunk: Buffer) => {
        const cut = cuts.pop()
        if (!cut) return void response.write(chunk)
        upstream.destroy()
        response.write(chunk.subarray(0, chunk.length / 2), () => cut(response))
      })
    }).on('error', () => response.destroy())
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    server.closeAllConnections()
    server.close()
  })
  return {url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, encodings, cuts}
}
