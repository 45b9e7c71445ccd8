import {expect, onTestFinished, test, vi} from 'vitest'

import {createContext} from '../src/client/context.js'
import {createTransport, type Transport} from '../src/streams/transport.js'
import {subscribe} from '../src/subscriptions/subscription.js'
import {message, MockServer, open, ready} from './support/mock-server.js'

test.each(['news', 'new-topic'])('a subscription to %s touches no subscription of another topic', async (topic) => {
  const server = await MockServer.start()
  server.onStream = ({response}) => open(response, ready(server.streams.length))
  const context = createContext({url: server.url, keepAliveMs: 60_000, answerMs: 60_000})
  const transport = createTransport(context)
  onTestFinished(transport.close)
  const start = (transport: Transport, topic: string) =>
    subscribe({...context, transport, plainTransport: transport, request: vi.fn()}, topic, undefined, {})
  let reads = 0
  const get = (target: object, key: PropertyKey): unknown => {
    reads++
    return Reflect.get(target, key)
  }
  const other = start(
    {...transport, add: (subscriber) => transport.add(new Proxy<typeof subscriber>(subscriber, {get}))},
    'other',
  )
  await start(transport, 'news').ready

  reads = 0
  const added = start(transport, topic)
  await added.ready
  server.streams.at(-1)?.response.write(message(server.streams.length + 1, topic))
  await added[Symbol.asyncIterator]().next()
  added.unsubscribe()
  await start(transport, 'last').ready
  expect(reads).toBe(0)
  expect(other.cursor).toBe(`aaaaaaaa-${server.streams.length}`)
})
