import {runInNewContext} from 'node:vm'

import {expect, test, vi} from 'vitest'
import {z} from 'zod'

import {toJson} from '../src/basics/json.js'
import {createClient, createPublisher, createTopic, history, publishAll} from '../src/index.js'
import {signToken} from '../src/server/index.js'
import {startNode} from './support/cluster.js'

class Order {
  id = 7
  describe = (): string => `order ${this.id}`
}

class Hidden {
  #id = 7
  get id(): number {
    return this.#id
  }
}

const LOSSY = {
  map: new Map([[1, 2]]),
  set: new Set(),
  error: Object.assign(new Error('failed'), {code: 1}),
  blob: new Blob(['a']),
  promise: Promise.resolve(1),
  pattern: /a/,
  buffer: new ArrayBuffer(1),
  headers: new Headers({a: 'b'}),
  hidden: new Hidden(),
  nan: NaN,
  infinity: -Infinity,
  date: new Date(NaN),
  hole: [1, undefined],
  function: () => 1,
  symbol: Symbol(),
  converted: {toJSON: () => new Set([1])},
}

test.for(Object.entries(LOSSY))('JSON would lose data of %s, at any depth', ([, value]) => {
  for (const outer of [{value}, {value: [{inner: [value]}]}]) expect(() => toJson(outer)).toThrow("JSON can't hold")
})

test('other values are written as by JSON.stringify', () => {
  const value = [
    {date: new Date(0), url: new URL('http://localhost'), none: {toJSON: () => null}, absent: undefined},
    [new Order(), {}, [], Object.create(null), runInNewContext('({})'), null, 0, '', false, Buffer.from('a')],
  ]
  expect(toJson(value)).toBe(JSON.stringify(value))
})

test('no call sends a value that would lose data', async () => {
  const fetch = vi.fn()
  const client = createClient({url: 'http://127.0.0.1:9', fetch})
  const value = {total: NaN}

  for (const call of [
    () => client.publish('a', value),
    () => createPublisher(client, 'a').publish(value),
    () => publishAll(client, [{topic: 'a', value}]),
    () => signToken('s'.repeat(32), {data: value}),
  ]) {
    await expect(call()).rejects.toThrow(new TypeError("JSON can't hold NaN in `total`: convert it to plain data"))
  }
  await expect(createTopic(client, 'a', {maxAgeSeconds: Infinity})).rejects.toThrow("JSON can't hold Infinity")
  expect(fetch).not.toHaveBeenCalled()
})

test('a schema checks a value as readers parse it, and history applies it', async () => {
  const {url} = await startNode('--auto-create')
  const client = createClient({url, topics: {strict: z.date(), coerced: z.coerce.date()}})
  await expect(client.publish('strict', new Date(0))).rejects.toMatchObject({code: 'invalid-value'})

  await createClient({url}).publish('coerced', 'no date')
  await client.publish('coerced', new Date(0))
  const onError = vi.fn()
  expect(await history(client, 'coerced', {onError}).next()).toMatchObject({value: {value: new Date(0)}})
  expect(onError.mock.calls).toMatchObject([[{code: 'invalid-value'}]])
})
