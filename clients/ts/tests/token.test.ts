import {expect, test} from 'vitest'

import {createTokenProvider} from '../src/token.js'
import {FakeClock} from './support/clock.js'

const jwt = (exp: number): string => `e30.${Buffer.from(JSON.stringify({exp})).toString('base64url')}.x`

/** Waits for pending promises. */
const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

test('a token is replaced after 80 % of its lifetime, and at most once a second', async () => {
  const clock = new FakeClock()
  const reasons: string[] = []
  const tokens = createTokenProvider((reason) => {
    reasons.push(reason)
    return jwt(clock.date() / 1000 + (reasons.length < 3 ? 100 : 0.1))
  }, clock)
  await tokens.get()
  expect(clock.timers).toEqual([80_000])
  clock.advance(80_000)
  await settled()
  expect(reasons).toEqual(['first', 'expiring'])
  clock.advance(80_000)
  await settled()
  expect(clock.timers).toEqual([1_000])
  tokens.close()
  expect(clock.timers).toEqual([])
})

test('with a wrong clock, a token that seems expired is used until it is refused', async () => {
  const clock = new FakeClock()
  let calls = 0
  const tokens = createTokenProvider(() => `${jwt(clock.date() / 1000 - 3_600)}${calls++}`, clock)
  const first = await tokens.get()
  expect([clock.timers, calls]).toEqual([[], 1])
  expect([tokens.invalidate(first), tokens.invalidate(first)]).toEqual([true, true])
  const [one, other] = await Promise.all([tokens.get(), tokens.get()])
  expect([one === other, calls]).toEqual([true, 2])
  // A client refused with an old token doesn't fetch one: there is a new one already.
  expect([tokens.invalidate(first), await tokens.get(), calls]).toEqual([true, one, 2])
})

test('a fixed token is not replaced, and a token that is not a JWT is kept', async () => {
  const clock = new FakeClock()
  const fixed = createTokenProvider('fixed', clock)
  expect([await fixed.get(), fixed.invalidate('fixed'), await fixed.get()]).toEqual(['fixed', false, 'fixed'])
  expect(await createTokenProvider(undefined, clock).get()).toBe(undefined)
  const opaque = createTokenProvider(() => 'opaque', clock)
  expect([await opaque.get(), clock.timers]).toEqual(['opaque', []])
})

test('a failed renewal is retried while the token is valid', async () => {
  const clock = new FakeClock()
  const reasons: string[] = []
  const renewed: number[] = []
  const tokens = createTokenProvider((reason) => {
    if (reasons.push(reason) === 2) throw new Error('no network')
    return jwt(clock.date() / 1000 + 100)
  }, clock)
  tokens.onRenewed = () => renewed.push(clock.now())
  await tokens.get()
  clock.advance(80_000)
  await settled()
  expect([reasons, clock.timers]).toEqual([['first', 'expiring'], [16_000]])
  clock.advance(16_000)
  await settled()
  expect([reasons.length, renewed, clock.timers]).toEqual([3, [96_000], [80_000]])
})

test('a token that could not be fetched is requested again', async () => {
  let count = 0
  const tokens = createTokenProvider(() => {
    if (count++ === 0) throw new Error('no network')
    return 'token'
  }, new FakeClock())
  await expect(tokens.get()).rejects.toThrow('no network')
  expect(await tokens.get()).toBe('token')
})
