import {getEventListeners} from 'node:events'
import {setFlagsFromString} from 'node:v8'
import {runInNewContext} from 'node:vm'

import {afterEach, describe, expect, onTestFinished, test, vi} from 'vitest'

import {internals} from '../src/client/internals.js'
import {createClient, publishAll, refreshToken, type Client, type SchemalessOptions} from '../src/index.js'
import type {Transport} from '../src/streams/transport.js'
import {collect, values} from './support/client.js'
import {startNode, until, untilEqual} from './support/cluster.js'
import {revoke, sign, startNodeWithAuth, writer} from './support/tokens.js'

afterEach(() => void vi.restoreAllMocks())

function start(options: SchemalessOptions): Client {
  const client = createClient(options)
  onTestFinished(client.close)
  return client
}

/** Makes a loop that has as many unread messages as pause its stream. */
async function stall(client: Client, topic: string): Promise<void> {
  const [, transport] = internals.get(client.onState) ?? []
  const add = vi.spyOn(transport as Transport, 'add')
  const {ready} = client.subscribe(topic)
  const [subscriber] = add.mock.lastCall ?? []
  await ready
  await publishAll(
    client,
    Array.from({length: 1_000}, (_, value) => ({topic, value})),
  )
  await until('a full queue', () => !!subscriber?.drained())
}

describe('with a stream for each subscription', () => {
  test('a loop that does not read delays no other, even of its topic', async () => {
    const client = start({url: (await startNode('--auto-create')).url, streamPerSubscription: true})
    const other = collect(client, 'news')
    await until('live', () => client.state.kind === 'live')
    await stall(client, 'news')
    await client.publish('news', 'last')
    await until('the last message', () => values(other).at(-1) === 'last')
  })

  test('subscriptions that come, go and are refused change neither the state nor the streams of others', async () => {
    const node = await startNodeWithAuth()
    const [token, spy] = [vi.fn(() => sign({subscribe: ['user:*']})), vi.fn(fetch)]
    const client = start({url: node.url, token, fetch: spy, streamPerSubscription: true})
    const ada = collect(client, 'user:ada')
    await until('live', () => client.state.kind === 'live')
    const kinds: string[] = []
    client.onState(({kind}) => kinds.push(kind))

    const bob = client.subscribe('user:bob')
    await bob.ready
    bob.unsubscribe()
    await expect(client.subscribe('secrets').ready).rejects.toMatchObject({status: 403})
    await writer(node).publish('user:ada', 1)
    await untilEqual("Ada's message", () => values(ada), [1])
    expect(kinds.filter((kind) => kind !== 'live')).toEqual([])
    expect(token.mock.calls).toEqual([['first'], ['refused']])
    expect(spy.mock.calls.filter(([url]) => `${url}`.includes('ada'))).toHaveLength(1)
  })

  test('all streams resume with one new token, and follow refreshToken and close', async () => {
    const node = await startNodeWithAuth()
    const subscribe = ['a', 'b', 'c']
    const token = vi.fn(() => sign({subscribe}))
    const client = start({url: node.url, token, streamPerSubscription: true})
    const loops = subscribe.map((topic) => client.subscribe(topic))
    await Promise.all(loops.map(({ready}) => ready))
    const next = () => Promise.allSettled(loops.map((loop) => loop[Symbol.asyncIterator]().next()))

    await revoke(node, token.mock.results[0]?.value)
    await publishAll(
      writer(node),
      subscribe.map((topic) => ({topic, value: 1})),
    )
    expect(await next()).toMatchObject(subscribe.map((topic) => ({value: {value: {topic}}})))
    expect(token).toHaveBeenCalledTimes(2)

    subscribe.pop()
    await refreshToken(client)
    // A stream that is still catching up is dropped at once, and refused later.
    await expect(loops.pop()?.[Symbol.asyncIterator]().next()).rejects.toMatchObject({status: 403})
    client.close()
    expect(await next()).toMatchObject([{value: {done: true}}, {value: {done: true}}])
  })

  test('a subscription that has ended leaves nothing behind', async () => {
    setFlagsFromString('--expose-gc')
    const gc = runInNewContext('gc') as () => void
    const node = await startNode('--auto-create')
    const client = start({url: node.url, streamPerSubscription: true})
    const {signal} = new AbortController()
    await client.publish('news', 1)
    await client.subscribe('news', {signal}).ready

    const visit = async (): Promise<WeakRef<object>> => {
      const handler = (): void => {}
      const subscription = client.subscribe('news', handler, {signal})
      await subscription.ready
      expect(getEventListeners(signal, 'abort')).toHaveLength(1)
      subscription.unsubscribe()
      return new WeakRef(handler)
    }
    const handlers = await Promise.all(Array.from({length: 20}, visit))
    await untilEqual('one stream', async () => (await node.get('/topics/news')).subscribers, 1)
    await until('no handler', () => {
      gc()
      return handlers.every((handler) => !handler.deref())
    })
  })
})

describe('with one stream', () => {
  test('the refusal of the 257th topic names the option', async () => {
    const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
    const client = start({url: (await startNode()).url})
    await Promise.all(Array.from({length: 256}, (_, n) => client.subscribe(`user:${n}`).ready))
    for (const topic of ['one', 'two'])
      await expect(client.subscribe(topic).ready).rejects.toThrow('streamPerSubscription')
    expect(warn).toHaveBeenCalledOnce()
  })
})
