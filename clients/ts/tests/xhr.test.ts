// The client's workaround for WebKit, in a Chromium that poses as it. tests/engines has the real WebKit.
import type {Page} from 'playwright-core'
import {describe, expect, test} from 'vitest'

import {UNREAD_MAX, XHR_CHARS_MAX, XHR_RENEW_CHARS} from '../src/basics/limits.js'
import {noBrowser, openScript} from './support/chromium.js'
import {startNode, until, type Broker} from './support/cluster.js'
import {sign, startNodeWithAuth} from './support/tokens.js'

const PADDING = `${'x'.repeat(96)}é€😀`.repeat(500)

/**
 * Opens a page with a `client`. `requests` lists how it has requested streams, and `xhrCharsMax` is the longest text.
 * On a busy machine, a subscription may need several requests until it is ready.
 */
async function openClient(node: Broker, options = '{}', prepare = 'Error.prototype.line = 1'): Promise<Page> {
  const page = await openScript('tests/portable/page.ts')
  await page.evaluate(`
    Object.assign(globalThis, {requests: [], states: [], values: [], xhrCharsMax: 0})
    const nativeFetch = fetch
    globalThis.fetch = (url, init) => {
      if (url.includes('/sse?topic')) requests.push(url.includes('&wait=') ? 'poll' : 'fetch')
      return nativeFetch(url, init)
    }
    // The client must take this wrapper for the browser's own function.
    Object.defineProperties(fetch, {name: {value: 'fetch'}, toString: {value: () => String(nativeFetch)}})
    globalThis.XMLHttpRequest = class extends XMLHttpRequest {
      open(method, url) {
        if (url.includes('/sse?topic')) requests.push('xhr')
        this.addEventListener('readystatechange', () => (xhrCharsMax = Math.max(xhrCharsMax, this.responseText.length)))
        super.open(method, url)
      }
    }
    ${prepare}
    globalThis.client = createClient({url: '${node.url}', ...${options}})
    client.onState(({kind}) => states.push(kind))`)
  return page
}

/** Publishes numbered messages of about this total length, and returns the numbers. */
async function publishChars(node: Broker, chars: number): Promise<number[]> {
  const numbers = Array.from({length: Math.ceil(chars / PADDING.length)}, (_, number) => number)
  for (const number of numbers) await node.publish('news', {value: {number, padding: PADDING}})
  return numbers
}

const RECORD = `({value}) => values.push(value.padding === ${JSON.stringify(PADDING)} ? value.number : 'damaged')`

describe.skipIf(noBrowser)('in WebKit', () => {
  test('a client streams with XMLHttpRequest, unless it has to use `fetch`', async () => {
    const node = await startNode('--auto-create')
    const ownFetch = 'fetch: (url, init) => fetch(url, init)'
    const oldWebKit =
      'Error.prototype.line = 1; Response.prototype.__defineGetter__("body", () => new ReadableStream())'
    const firstRequest = async (options: string, prepare?: string): Promise<unknown> => {
      const page = await openClient(node, options, prepare)
      await page.evaluate(`void client.subscribe('news', () => {})`)
      return (await page.waitForFunction('requests[0]')).jsonValue()
    }

    expect({
      plain: await firstRequest('{}'),
      ownFetch: await firstRequest(`{${ownFetch}}`),
      withCookies: await firstRequest(`{credentials: 'include'}`),
      withoutCookies: await firstRequest(`{credentials: 'omit'}`),
      serviceWorker: await firstRequest('{}', 'Error.prototype.line = 1; delete globalThis.XMLHttpRequest'),
      oldWebKit: await firstRequest('{}', oldWebKit),
      otherEngine: await firstRequest('{}', ''),
    }).toEqual({
      plain: 'xhr',
      ownFetch: 'fetch',
      withCookies: 'xhr',
      withoutCookies: 'fetch',
      serviceWorker: 'fetch',
      oldWebKit: 'fetch',
      otherEngine: 'fetch',
    })
  })

  test('a rejected stream ends with the error of the broker', async () => {
    const page = await openClient(await startNode())
    const code = page.evaluate(`client.subscribe('x'.repeat(300), () => {}).ready.catch(({code}) => code)`)
    expect(await code).toBe('invalid-topic-name')
  })

  test('a wrapper of the global `fetch` that adds credentials gets the stream', async () => {
    const node = await startNodeWithAuth()
    const wrap = `Error.prototype.line = 1
      const inner = fetch
      fetch = (url, init) => inner(url, {...init, headers: {...init.headers, Authorization: 'Bearer ${sign({subscribe: ['news']})}'}})`
    const page = await openClient(node, '{}', wrap)
    await page.evaluate(`client.subscribe('news', () => {}).ready`)
    expect(await page.evaluate('[...new Set(requests)]')).toEqual(['fetch'])
  })

  test('a stream that the browser aborts is reopened', async () => {
    const page = await openClient(await startNode('--auto-create'), '{keepAliveMs: 3_600_000}')
    await page.evaluate(`client.subscribe('news', () => {}).ready.then(() => ((requests.length = 0), stop()))`)
    await page.waitForFunction(`requests.length > 0 && client.state.kind === 'live'`)
    expect(await page.evaluate('states')).toContain('offline')
  })

  test('a user stays connected while a blocked loop holds up more than one request may buffer', async () => {
    const node = await startNode('--auto-create', '--max-messages', '10000', '--max-bytes', '100MB')
    const page = await openClient(node, `{transport: 'stream'}`)
    await page.evaluate(
      `globalThis.messages = client.subscribe('news'); messages.ready.then(() => (states.length = 0))`,
    )
    const body = `{"value": "unread"}\n`.repeat(UNREAD_MAX)
    await fetch(`${node.url}/topics/news`, {method: 'POST', headers: {'Content-Type': 'application/x-ndjson'}, body})

    // The loop takes a few messages, so its queue isn't full when the request ends, although the stream is still paused.
    const numbers = await publishChars(node, 0.1 * XHR_CHARS_MAX)
    await page.waitForFunction(`xhrCharsMax > ${0.1 * XHR_CHARS_MAX}`)
    await page.evaluate(`(async () => {
      const iterator = messages[Symbol.asyncIterator]()
      for (let taken = 0; taken < 100; taken++) await iterator.next()
    })()`)

    numbers.push(...(await publishChars(node, 1.1 * XHR_CHARS_MAX)))
    await page.waitForFunction(`requests.includes('fetch')`)
    await until('the substitute stream', async () => (await node.get('/streams')).streams.length === 1)

    await page.evaluate(`(async () => {
      for await (const {value} of messages) {
        if (value !== 'unread') values.push(value.number)
        if (values.length === ${numbers.length}) return (globalThis.seen = {values, states: [...states]})
      }
    })()`)
    expect(await page.evaluate('seen')).toEqual({values: numbers, states: []})
  })

  test('a live stream is renewed without a change of state', async () => {
    const node = await startNode('--auto-create')
    const page = await openClient(node, `{transport: 'stream'}`)
    await page.evaluate(`client.subscribe('news', ${RECORD}).ready.then(() => (states.length = requests.length = 0))`)

    const numbers = await publishChars(node, 1.2 * XHR_RENEW_CHARS)
    await page.waitForFunction(`values.length === ${numbers.length} && requests.length > 0`)
    await node.publish('news', {value: {number: numbers.length, padding: PADDING}})
    await page.waitForFunction(`values.includes(${numbers.length})`)
    expect(await page.evaluate('({values, states})')).toEqual({values: [...numbers, numbers.length], states: []})
  })

  test('a renewal changes no state, although the old request fills up and is repeated meanwhile', async () => {
    const node = await startNode('--auto-create', '--max-bytes', '100MB')
    const holdRenewal = `Error.prototype.line = 1
      XMLHttpRequest = class extends XMLHttpRequest {
        send() {
          const isRenewal = !globalThis.release && globalThis.old?.readyState === this.LOADING
          if (isRenewal) return void (globalThis.release = () => super.send())
          if (!globalThis.release) globalThis.old = this
          super.send()
        }
      }`
    const page = await openClient(node, `{transport: 'stream', answerMs: 50_000}`, holdRenewal)
    await page.evaluate(
      `client.subscribe('news', ({value}) => values.push(value.number ?? value)).ready.then(() => (states.length = 0))`,
    )
    const streamIds = async (): Promise<unknown[]> =>
      (await node.get('/streams')).streams.map(({id}: {id: unknown}) => id)

    // The page must have read this much before the rest arrives, or it would find the request full, and not renew it.
    const sent: unknown[] = await publishChars(node, 1.8 * XHR_RENEW_CHARS)
    await page.waitForFunction(`'release' in globalThis && values.length === ${sent.length}`)
    sent.push(...(await publishChars(node, 0.3 * XHR_RENEW_CHARS)))
    await page.waitForFunction(`values.length === ${sent.length}`)
    await node.publish('news', {value: 'full'})
    await page.waitForFunction('old.readyState === old.UNSENT')
    await node.publish('news', {value: 'live again'})
    await page.waitForFunction(`values.includes('live again')`)

    const replaced = await streamIds()
    await page.evaluate('release()')
    await until('the renewal', async () => {
      const ids = await streamIds()
      return ids.length === 1 && !replaced.includes(ids[0])
    })
    await node.publish('news', {value: 'last'})
    await page.waitForFunction(`values.includes('last')`)
    expect(await page.evaluate('({values, states})')).toEqual({
      values: [...sent, 'full', 'live again', 'last'],
      states: [],
    })
  })

  test('a renewal loses no message of a topic that keeps none, although the old response lags', async () => {
    const node = await startNode('--auto-create', '--max-messages', '0')
    const delayFirstResponse = `Error.prototype.line = 1
      XMLHttpRequest = class extends XMLHttpRequest {
        isDelayed = !states.includes('live')
        arrived = ''
        get responseText() {
          return this.isDelayed ? this.arrived : super.responseText
        }
        send() {
          this.addEventListener('progress', () => {
            const text = super.responseText
            if (this.isDelayed) setTimeout(() => this.readyState && ((this.arrived = text), this.onreadystatechange()), 300)
          })
          super.send()
        }
      }`
    const page = await openClient(node, `{transport: 'stream', answerMs: 50_000}`, delayFirstResponse)
    await page.evaluate(`client.subscribe('news', ({value}) => values.push(value.number ?? value)).ready`)

    // Messages keep coming until the old request has been closed.
    const sent: unknown[] = await publishChars(node, XHR_RENEW_CHARS)
    await until('the renewal', async () => {
      sent.push(`during ${sent.length}`)
      await node.publish('news', {value: sent.at(-1)})
      const {streams} = await node.get('/streams')
      return streams.length === 1 && streams[0].bytes < XHR_RENEW_CHARS
    })

    await node.publish('news', {value: 'last'})
    await page.waitForFunction(`values.includes('last')`)
    expect(await page.evaluate('values')).toEqual([...sent, 'last'])
  })

  test('a long history is read with several requests, without a change of state', async () => {
    const node = await startNode('--auto-create', '--max-bytes', '100MB')
    const numbers = await publishChars(node, 2 * XHR_CHARS_MAX)
    const page = await openClient(node, `{transport: 'stream'}`)
    await page.evaluate(`client.subscribe('news', ${RECORD}, {from: 'earliest'}).ready`)

    const seen = await page.evaluate('({values, states})')
    expect(seen).toEqual({values: numbers, states: ['connecting', 'catching-up', 'live']})
    expect(await page.evaluate('xhrCharsMax')).toBeLessThan(2 * XHR_CHARS_MAX)
  })
})
