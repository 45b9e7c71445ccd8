import {expect, test} from 'vitest'

import {createTokenProvider, type TokenProvider, type TokenSource} from '../src/requests/token.js'
import {FakeClock} from './support/clock.js'

const jwt = (exp: number, claims = {}): string =>
  `e30.${Buffer.from(JSON.stringify({exp, ...claims})).toString('base64url')}.x`

/** Waits for pending promises. */
const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

/** A provider whose token is in use until `release`. */
function held(source: TokenSource | undefined, clock: FakeClock): TokenProvider & {release(): void} {
  const tokens = createTokenProvider(source, clock, 10_000)
  return Object.assign(tokens, {release: tokens.hold()})
}

test('a token is replaced after 80 % of its lifetime, and at most once a second', async () => {
  const clock = new FakeClock()
  const reasons: string[] = []
  const tokens = held((reason) => {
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
  tokens.release()
  expect(clock.timers).toEqual([])
})

test('with a wrong clock, a token that seems expired is used until it is refused', async () => {
  const clock = new FakeClock()
  let calls = 0
  const tokens = held(() => `${jwt(clock.date() / 1000 - 3_600)}${calls++}`, clock)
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
  const fixed = held('fixed', clock)
  expect([await fixed.get(), fixed.invalidate('fixed'), await fixed.get()]).toEqual(['fixed', false, 'fixed'])
  expect(await held(undefined, clock).get()).toBe(undefined)
  const opaque = held(() => 'opaque', clock)
  expect([await opaque.get(), clock.timers]).toEqual(['opaque', []])
})

test('a failed renewal is retried while the token is valid', async () => {
  const clock = new FakeClock()
  const reasons: string[] = []
  const renewed: number[] = []
  const tokens = held((reason) => {
    if (reasons.push(reason) === 2) throw new Error('no network')
    return jwt(clock.date() / 1000 + 100)
  }, clock)
  await tokens.get()
  tokens.listen(() => renewed.push(clock.now()))
  clock.advance(80_000)
  await settled()
  expect([reasons, clock.timers]).toEqual([['first', 'expiring'], [16_000]])
  clock.advance(16_000)
  await settled()
  expect([reasons.length, renewed, clock.timers]).toEqual([3, [96_000], [80_000]])
})

test('a token that could not be fetched is requested again', async () => {
  let count = 0
  const tokens = held(() => {
    if (count++ === 0) throw new Error('no network')
    return 'token'
  }, new FakeClock())
  await expect(tokens.get()).rejects.toThrow('no network')
  expect(await tokens.get()).toBe('token')
})

test('a call that does not answer in time is repeated, and the first answer counts', async () => {
  const clock = new FakeClock()
  const answers: ((token: string) => void)[] = []
  const tokens = held(() => new Promise((resolve) => answers.push(resolve)), clock)
  const failure = expect(tokens.get()).rejects.toThrow('`token` did not answer')
  clock.advance(10_000)
  await failure
  const token = tokens.get()
  answers[0]?.('slow')
  answers[1]?.('later')
  expect([await token, await tokens.get(), clock.timers]).toEqual(['slow', 'slow', []])
})

test('the answer to a call from before the token was discarded is ignored', async () => {
  const answers: ((token: string) => void)[] = []
  const tokens = held(() => new Promise((resolve) => answers.push(resolve)), new FakeClock())
  const token = tokens.get()
  tokens.discard('expiring')
  answers[0]?.('of Ada')
  answers[1]?.('of Bob')
  expect(await token).toBe('of Bob')
})

test("only a backend's token outlasts its use, without a timer, until it is due", async () => {
  const callsWith = async (claims: object): Promise<number[]> => {
    const clock = new FakeClock()
    const calls: number[] = []
    const source = (): string => {
      calls.push(clock.now())
      return jwt(clock.date() / 1000 + 100, claims)
    }
    const tokens = createTokenProvider(source, clock, 10_000)
    for (let n = 0; n < 3; n++) {
      const release = tokens.hold()
      await tokens.get()
      release()
      expect(clock.timers).toEqual([])
      clock.advance(45_000)
    }
    return calls
  }
  expect(await callsWith({sub: 'ada'})).toEqual([0, 45_000, 90_000])
  expect(await callsWith({repl: {service: true}})).toEqual([0, 90_000])
})
