import {expect, test} from 'vitest'

import {isAfter} from '../src/protocol/cursor.js'
import {matches} from '../src/protocol/pattern.js'
import {createPresenceSnapshots} from '../src/protocol/presence-snapshot.js'
import {schemaOf} from '../src/protocol/topic-map.js'
import {covers, streamPath, checkStartOptions} from '../src/streams/selection.js'

test.each([
  ['orders:*', 'orders:1', true],
  ['orders:*', 'orders', false],
  ['orders:*', 'orders:1:2', false],
  ['orders:**', 'orders:1:2', true],
  ['orders:**', 'orders', false],
  ['**', 'anything:at:all', true],
  ['*', 'one', true],
  ['*', 'one:two', false],
  ['*:x', 'a:x', true],
  ['a*', 'ab', false],
  ['a*', 'a*', true],
  ['a', 'a', true],
  ['a:', 'a:', true],
  ['a:*', 'a:', true],
])('pattern %s matches topic %s: %s', (pattern, topic, expected) => {
  expect(matches(pattern, topic)).toBe(expected)
})

// A cursor is `EPOCH-POSITION`. Recovering a cluster by force starts a new epoch.
test('cursors are ordered by position, however large, and those of another epoch always count as new', () => {
  const [nine, ten, huge] = ['k7qmaaaa-9', 'k7qmaaaa-10', 'k7qmaaaa-18446744073709551615']
  expect([isAfter(ten, nine), isAfter(nine, ten), isAfter(nine, nine)]).toEqual([true, false, false])
  expect([isAfter(huge, ten), isAfter(huge, huge), isAfter('k7qmaaaa-18446744073709551614', huge)]).toEqual([
    true,
    false,
    false,
  ])
  expect([isAfter('bbbbbbbb-1', nine), isAfter('whatever', nine), isAfter(nine, 'whatever')]).toEqual([
    true,
    true,
    true,
  ])
})

test('a selection covers another if it includes all its topics, by name, and all its patterns', () => {
  const nothing = {topics: [], patterns: [], presence: [], users: []}
  const whole = {topics: ['a'], patterns: ['b:*'], presence: ['a'], users: ['ada']}
  expect(covers(whole, {...nothing, topics: ['a'], patterns: ['b:*'], presence: ['a']})).toBe(true)
  expect(covers(whole, {...nothing, topics: ['b:1']})).toBe(false)
  expect(covers(whole, {...nothing, topics: ['c']})).toBe(false)
  expect(covers(whole, {...nothing, patterns: ['a']})).toBe(false)
  expect(covers(whole, {...nothing, presence: ['b:1']})).toBe(false)
  expect(covers(whole, {...nothing, users: ['bob']})).toBe(false)
})

test('names with special characters reach the broker unchanged', () => {
  const path = streamPath(
    {topics: ['a&b=c', 'ü +/%'], patterns: ['x:*'], presence: ['r'], users: ['u']},
    {since: new Date(0)},
    'me & you',
  )
  expect(new URL(path, 'http://x').searchParams.toString()).toBe(path.slice('/sse?'.length))
  expect([...new URL(path, 'http://x').searchParams]).toEqual([
    ['topic', 'a&b=c'],
    ['topic', 'ü +/%'],
    ['match', 'x:*'],
    ['presence', 'r'],
    ['user', 'u'],
    ['as', 'me & you'],
    ['after', '1970-01-01T00:00:00.000Z'],
  ])
})

test('presence is rebuilt from a snapshot and later deltas', () => {
  const [member, snapshots] = [(id: string) => ({id, since: 's'}), createPresenceSnapshots()]
  const change = {topic: 'a', joined: [], updated: [], left: []}
  const shown = (event: unknown): unknown => {
    const snapshot = snapshots.apply(event as never, 'k7qmaaaa-9')
    return snapshot && 'members' in snapshot ? [...snapshot.members.keys()].join() : snapshot
  }
  expect(shown({...change, version: 3, joined: [member('x')]})).toBe(undefined)
  expect(shown({topic: 'a', version: 5, members: [member('x'), member('y')]})).toBe('x,y')
  expect(shown({...change, version: 5, left: ['x']})).toBe(undefined)
  expect(shown({...change, version: 6, joined: [member('z')], left: ['x']})).toBe('y,z')
  expect(shown({...change, topic: 'b', version: 7, left: ['y']})).toBe(undefined)
  expect(shown({topic: 'a', version: 7, members: []})).toBe('')
  expect(shown({user: 'x', version: 8, online: false})).toMatchObject({user: 'x', online: false})
})

test('using an HTTP parameter name as an option throws, and suggests the right option', () => {
  const check = (options: object) => () => checkStartOptions(options)
  expect(check({after: 'x'})).toThrow('after: use {from: {after: …}}')
  expect(check({tail: 5})).toThrow('tail: use {from: {last: …}}')
  expect(check({from: {tail: 5}})).toThrow('tail: use {from: {last: …}}')
  for (const options of [{}, {from: 'earliest'}, {from: {last: 5}, last: 1}]) expect(check(options)).not.toThrow()
})

test.each(['constructor', 'toString', '__proto__'])('the topic %s has no inherited schema', (topic) => {
  expect(schemaOf({}, topic)).toBeUndefined()
})
