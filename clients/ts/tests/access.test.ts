import {describe, expect, test} from 'vitest'

import type {RefusedError, TokenReason} from '../src/index.js'
import {Chromium, noBrowser, openScript} from './support/chromium.js'
import {until} from './support/cluster.js'
import {sign, startClient, startNodeWithAuth, writer} from './support/tokens.js'

test('a token is replaced before it expires, and the stream continues without a gap', async () => {
  const node = await startNodeWithAuth('--max-messages', '1000000')
  const reasons: TokenReason[] = []
  const reader = startClient(node, (reason) => {
    reasons.push(reason)
    return sign({subscribe: ['news']}, {seconds: 4})
  })
  const seen: unknown[] = []
  reader.subscribe('news', ({value}) => seen.push(value))
  const publisher = writer(node)
  await until('a live stream', () => reader.state.kind === 'live')
  let published = 0
  // Longer than a token's lifetime.
  while (reasons.length < 4) await publisher.publish('news', published++)
  await until('the last message', () => seen.at(-1) === published - 1)
  expect(seen).toEqual(Array.from({length: published}, (_, n) => n))
  // On a busy machine a renewal may be late, and the token is refused.
  expect(reasons[0]).toBe('first')
  expect(reasons).toContain('expiring')
})

test('a refused token is replaced once, for streams and requests together', async () => {
  const node = await startNodeWithAuth()
  const reasons: TokenReason[] = []
  const client = startClient(node, (reason) => {
    reasons.push(reason)
    return sign({publish: ['news'], subscribe: ['news']}, reason === 'first' ? {secret: 'x'.repeat(32)} : {})
  })
  const seen: unknown[] = []
  client.subscribe('news', ({value}) => seen.push(value))
  await until('a live stream', () => client.state.kind === 'live')
  await client.publish('news', 1)
  await until('the message', () => seen.length === 1)
  expect(reasons).toEqual(['first', 'refused'])
})

test('a client without a valid token is denied, and stops asking', async () => {
  const node = await startNodeWithAuth()
  let calls = 0
  const client = startClient(node, () => {
    calls++
    return sign({subscribe: ['news']}, {secret: 'x'.repeat(32)})
  })
  let error: unknown
  client.subscribe('news', () => {}, {onError: (refusal) => (error = refusal)})
  await until('the refusal', () => client.state.kind === 'denied')
  expect(error).toMatchObject({code: 'invalid-token', status: 401} satisfies Partial<RefusedError>)
  await expect(client.publish('news', 1)).rejects.toMatchObject({code: 'invalid-token'})
  // A token and its replacement, for the stream and for the publish.
  expect(calls).toBeLessThanOrEqual(4)
})

test('subscriptions that the token does not allow are denied, and the others continue', async () => {
  const node = await startNodeWithAuth()
  const client = startClient(node, sign({subscribe: ['news:*'], publish: ['news:1']}))
  const errors: Record<string, unknown> = {}
  const seen: unknown[] = []
  for (const topic of ['news:1', 'inbox:7', 'private']) {
    client.subscribe(topic, ({value}) => seen.push(value), {onError: (error) => (errors[topic] = error)})
  }
  await until('two refusals', () => Object.keys(errors).length === 2)
  expect(errors).toMatchObject({'inbox:7': {code: 'forbidden', status: 403}, private: {code: 'forbidden'}})
  await until('a live stream', () => client.state.kind === 'live')
  await client.publish('news:1', 'for all')
  await until('the message', () => seen.length === 1)
  await expect(client.publish('news:2', 1)).rejects.toMatchObject({code: 'forbidden'})
  await expect(client.publish('inbox:7', 1)).rejects.toMatchObject({code: 'topic-not-found'})
})

describe.skipIf(noBrowser)('a page in Chromium', () => {
  test('uses tokens that its application fetches', async () => {
    const node = await startNodeWithAuth()
    const page = await openScript('tests/portable/page.ts')
    const reasons: string[] = []
    await page.exposeFunction('fetchToken', (reason: string) => {
      reasons.push(reason)
      return sign({publish: ['news'], subscribe: ['news']}, {seconds: 4})
    })
    await page.evaluate(`
      globalThis.client = createClient({url: ${JSON.stringify(node.url)}, token: (reason) => fetchToken(reason)})
      globalThis.seen = []
      client.subscribe('news', ({value}) => seen.push(value)).ready.then(() => client.publish('news', 'from the page'))
    `)
    await page.waitForFunction("seen.join() === 'from the page'")
    await until('a renewed token', () => reasons.includes('expiring'))
    await writer(node).publish('news', 'from elsewhere')
    await page.waitForFunction("seen.join() === 'from the page,from elsewhere'")
    await page.evaluate('client.close()')
  })

  // A ticket is a short-lived read credential that may be put in a URL.
  test('gets a stream ticket for an EventSource, which reconnects with it until it is revoked', async () => {
    const node = await startNodeWithAuth()
    const publisher = writer(node)
    const chromium = await Chromium.start({})
    const page = await chromium.open()
    const token = sign({subscribe: ['news']})
    const ticket = await page.evaluate(
      async ({url, token}) => {
        const response = await fetch(`${url}/tickets`, {
          method: 'POST',
          headers: {'Content-Type': 'application/json', Authorization: `Bearer ${token}`},
          body: JSON.stringify({topics: ['news']}),
        })
        const {ticket} = (await response.json()) as {ticket: string}
        const stream = new EventSource(`${url}/sse?topic=news&ticket=${ticket}`)
        const seen: unknown[] = []
        stream.onmessage = ({data}) => seen.push((JSON.parse(data as string) as {value: unknown}).value)
        stream.addEventListener('repl.ready', () => Object.assign(globalThis, {isReady: true}))
        stream.addEventListener('repl.auth', ({data}) => Object.assign(globalThis, {error: data as string}))
        Object.assign(globalThis, {stream, seen})
        return ticket
      },
      {url: node.url, token},
    )
    await page.waitForFunction('globalThis.isReady')
    await publisher.publish('news', 1)
    await page.waitForFunction("seen.join() === '1'")

    // The EventSource reconnects by itself, and misses nothing.
    await node.kill()
    await node.run()
    await publisher.publish('news', 2)
    await page.waitForFunction("seen.join() === '1,2'")

    const operator = startClient(node, sign({admin: true}))
    await operator.request({
      method: 'POST',
      path: '/revocations',
      headers: {'Content-Type': 'application/json'},
      body: JSON.stringify({ticket}),
    })
    await page.waitForFunction(`globalThis.error === '{"reason":"revoked"}'`)
    await publisher.publish('news', 3)
    // A 401 ends it for good.
    await page.waitForFunction('stream.readyState === 2')
    expect(await page.evaluate('seen.join()')).toBe('1,2')
  })
})
