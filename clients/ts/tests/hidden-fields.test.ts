import {describe, expect, test, vi} from 'vitest'
import {z} from 'zod'

import {createClient, createPublisher, history, pipe, publishAll, type Schema} from '../src/index.js'
import {startNode} from './support/cluster.js'

class Secretive {
  readonly #content: unknown
  constructor(content: unknown) {
    this.#content = content
  }
  content(): unknown {
    return this.#content
  }
}

const hash = 'private'
const user = z.object({name: z.string()})
const renamed = z.object({user_name: z.string()}).transform((row) => ({name: row.user_name}))
const combined = z.object({a: z.string(), b: z.string().optional()}).transform(({a, b}) => ({both: `${a} ${b}`}))
const withRandomId = z.object({id: z.string().default(() => crypto.randomUUID())})
const expiring = z
  .object({id: z.string(), until: z.number().optional()})
  .transform(({id, until = Infinity}) => (until < Date.now() ? {id, expired: true} : {id}))

const sent = (schema: Schema, value: unknown): unknown =>
  createClient({url: 'http://127.0.0.1:9', topics: {a: schema}}).check('a', value)

describe('a publisher sends only what the schema declares', () => {
  test.for<[string, Schema, unknown, unknown]>([
    ['an object', user, {name: 'Ada', hash}, {name: 'Ada'}],
    ['nesting', z.record(z.string(), z.array(user)), {a: [{name: 'Ada', hash}]}, {a: [{name: 'Ada'}]}],
    ['a renamed key', renamed, {user_name: 'Ada', hash}, {user_name: 'Ada'}],
    ['a key that a transform reuses', renamed, {user_name: 'Ada', name: hash}, {user_name: 'Ada'}],
    ['combined keys', combined, {a: 'A', b: 'B', hash}, {a: 'A', b: 'B'}],
    ['a random default', withRandomId, {hash}, {}],
    ['a key that matters only later', expiring, {id: 'a', until: 9e12, hash}, {id: 'a', until: 9e12}],
    [
      'a union and a transform',
      z.union([z.object({open: z.literal(true), hash: z.string()}), renamed]),
      {user_name: 'Ada', hash},
      {user_name: 'Ada'},
    ],
    ['a time as default', user.extend({at: z.number().default(Date.now)}), {name: 'Ada', hash}, {name: 'Ada'}],
    ['a coercion', z.object({n: z.coerce.number()}), {n: '1', hash}, {n: '1'}],
    ['a Date', z.object({at: z.number()}).transform(({at}) => new Date(at)), {at: 1, hash}, {at: 1}],
    ['a Map', user.transform((row) => new Map([[row.name, 1]])), {name: 'Ada', hash}, {name: 'Ada'}],
    ['a copy', z.preprocess((row) => structuredClone(row), combined), {a: 'A', b: 'B', hash}, {a: 'A', b: 'B'}],
    [
      'private fields',
      z.object({a: z.string().optional(), b: z.unknown()}).transform((row) => new Secretive(row)),
      {a: 'A', b: {c: 1}, hash},
      {a: 'A', b: {c: 1}},
    ],
    [
      'a union',
      z.array(z.union([z.object({open: z.literal(true), hash: z.string()}), z.object({open: z.literal(false)})])),
      [true, false].map((open) => ({open, hash})),
      [{open: true, hash}, {open: false}],
    ],
    [
      'a transform that throws without a key',
      z.object({a: z.any().optional()}).transform(({a}) => (a as string).length),
      {a: 'A', hash},
      {a: 'A'},
    ],
    [
      'a field that a random result depends on',
      z.object({prefix: z.string().default('x')}).transform(({prefix}) => `${prefix}${Math.random()}`),
      {prefix: 'order', hash},
      {prefix: 'order'},
    ],
    ['keys that count', z.any().transform((row: object) => Object.keys(row)), {hash}, {hash: null}],
    ['a loose object', z.looseObject({}), {a: {b: 1}}, {a: {b: 1}}],
  ])('with %s', ([, schema, value, expected]) => {
    const original = structuredClone(value)
    expect(sent(schema, value)).toStrictEqual(expected)
    expect(value).toEqual(original)
  })

  test('with a renamed time that equals its default', () => {
    const schema = z.object({at: z.number().default(() => 1e12)}).transform(({at}) => ({time: new Date(at)}))
    expect(sent(schema, {at: 1e12, hash})).toEqual({at: 1e12})
  })

  test("with a number of validations that doesn't grow with a list", () => {
    const validate = vi.fn(z.array(combined)['~standard'].validate)
    const rows = Array.from({length: 1_000}, (_, n) => ({a: `a${n}`, b: `b${n}`}))
    const withHashes = rows.map((row) => ({...row, hash}))
    expect(sent({'~standard': {version: 1, vendor: 'test', validate}}, withHashes)).toEqual(rows)
    expect(validate.mock.calls.length).toBeLessThan(10)
  })
})

test('no way to publish sends a field that the schema strips', async () => {
  const {url} = await startNode('--auto-create')
  const client = createClient({url, topics: {users: renamed}})
  const value = {user_name: 'Ada', hash}

  await client.publish('users', value)
  await createPublisher(client, 'users').publish(value)
  await publishAll(client, [{topic: 'users', value}])
  await pipe(
    client,
    'users',
    (async function* () {
      yield value
    })(),
    {append: true},
  )

  const values: unknown[] = []
  for await (const message of history(createClient({url}), 'users')) if (!message.end) values.push(message.value)
  expect(values).toEqual(Array(4).fill({user_name: 'Ada'}))
})
