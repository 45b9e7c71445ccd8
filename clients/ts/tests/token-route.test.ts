// When the client calls the application's token route, in virtual time.
import {describe, expect, test, vi} from 'vitest'

import {refreshToken, type TokenRequest, type TokenSource} from '../src/index.js'
import {problem} from './support/mock-server.js'
import {ROUND_TRIP_MS, Simulation} from './support/simulation.js'

describe('a subscription whose token has expired', () => {
  function subscribe(world: Simulation, token: TokenSource, members: object = {reason: 'expired'}) {
    const client = world.connect({
      token,
      async fetch(url, init) {
        const isExpired = new Headers(init?.headers).get('Authorization') === 'Bearer expired'
        if (!isExpired) return world.network.fetch(url, init)
        const body = problem({code: 'invalid-token', ...members})
        return {status: 401, headers: new Headers(), text: async () => JSON.stringify(body)} as Response
      },
    })
    return {client, ready: client.subscribe('chat').ready}
  }

  test('continues once the application has a new one', async () => {
    const world = new Simulation()
    const {ready} = subscribe(world, () => (world.clock.now() < 10_000 ? 'expired' : world.sign()))
    expect(await world.measure(ready)).toBeLessThan(14_000)
  })

  test('ends after 15 seconds and few fetches', async () => {
    const world = new Simulation()
    const token = vi.fn(() => 'expired')
    const {ready} = subscribe(world, token)
    const ms = await world.measure(expect(ready).rejects.toMatchObject({code: 'invalid-token'}))
    expect(ms).toBeGreaterThanOrEqual(15_000)
    expect(ms).toBeLessThan(19_000)
    expect(token.mock.calls.length).toBeLessThan(20)
  })

  test.each<[string, TokenSource]>([
    ['the token is fixed', 'expired'],
    ['the next is wrongly signed', (reason) => (reason === 'first' ? 'expired' : 'forged')],
  ])('ends at once if %s', async (_, token) => {
    const world = new Simulation()
    const rejection = expect(subscribe(world, token).ready).rejects.toMatchObject({code: 'invalid-token'})
    expect(await world.measure(rejection)).toBeLessThanOrEqual(ROUND_TRIP_MS)
  })

  test.each([
    ['the reason `expired`', {reason: 'expired', detail: 'Any words.'}],
    ['no reason, as from a node of 0.10.0', {detail: 'Any words.'}],
  ])('waits for a new one if the rejection has %s', async (_, members) => {
    const world = new Simulation()
    const {ready} = subscribe(world, () => (world.clock.now() < 10_000 ? 'expired' : world.sign()), members)
    expect(await world.measure(ready)).toBeGreaterThanOrEqual(10_000)
  })

  test('ends at once if the rejection has another reason, whatever its words', async () => {
    const world = new Simulation()
    const {ready} = subscribe(world, () => 'expired', {reason: 'signature', detail: 'The token has expired.'})
    const rejection = expect(ready).rejects.toMatchObject({code: 'invalid-token', problem: {reason: 'signature'}})
    expect(await world.measure(rejection)).toBeLessThanOrEqual(ROUND_TRIP_MS)
  })

  test('ends at once if the user signs out meanwhile', async () => {
    const world = new Simulation()
    let token = 'expired'
    const {client, ready} = subscribe(world, () => token)
    await world.clock.advance(5_000)

    token = ''
    const rejection = expect(ready).rejects.toMatchObject({code: 'unauthenticated'})
    expect(await world.measure(Promise.all([refreshToken(client), rejection]))).toBeLessThanOrEqual(2 * ROUND_TRIP_MS)
  })
})

describe('a failing token route', () => {
  /** A page whose token has expired. Its route fails as long as the session has no user. */
  async function start(isSubscribed: boolean) {
    const world = new Simulation()
    const session = {user: 'ada'}
    const token = vi.fn(() => {
      if (!session.user) throw new Error('503')
      return world.sign(['*'], session.user, 5)
    })
    const client = world.connect({token})
    if (isSubscribed) await world.measure(client.subscribe('chat').ready)
    session.user = ''
    await world.clock.advance(6_000)
    token.mockClear()
    return {world, session, token, client}
  }

  test.each([true, false])('is called with backoff despite many publishes (subscribed: %s)', async (isSubscribed) => {
    const {world, session, token, client} = await start(isSubscribed)
    world.repeat(100, () => {
      for (const topic of ['mouse', 'caret']) client.publish(topic, 1, {latest: true}).catch(() => {})
    })
    await world.clock.advance(20_000)
    expect(token.mock.calls.length).toBeLessThan(12)

    session.user = 'ada'
    expect(await world.measure(client.publish('chat', 1))).toBeLessThan(15_000 + ROUND_TRIP_MS)
  })

  test.each(['publish', 'subscribe'])('is called at once for an occasional %s', async (call) => {
    const {world, session, client} = await start(true)
    for (let clicks = 0; clicks < 10; clicks++) {
      await world.measure(expect(client.publish('chat', 1, {patienceMs: 0})).rejects.toThrow('503'))
      await world.clock.advance(2_000)
    }

    session.user = 'ada'
    const done = call === 'publish' ? client.publish('chat', 1) : client.subscribe('jobs', {from: 'earliest'}).ready
    expect(await world.measure(done)).toBe(ROUND_TRIP_MS)
  })

  test('is called at once when the application repeats a failed call', async () => {
    const {world, session, client} = await start(false)
    await world.measure(expect(client.publish('chat', 1, {patienceMs: 500})).rejects.toThrow('503'))
    session.user = 'ada'
    expect(await world.measure(client.publish('chat', 1, {patienceMs: 0}))).toBe(ROUND_TRIP_MS)
  })

  test("doesn't let the next user send what was published meanwhile", async () => {
    const {world, session, client} = await start(true)
    const results = Promise.allSettled([1, 2].map((value) => client.publish('chat', value)))
    await world.clock.advance(1_000)
    session.user = 'bob'
    await world.measure(results)
    expect(await results).toMatchObject(Array(2).fill({reason: {code: 'user-changed'}}))
  })

  test('is called at once by refreshToken', async () => {
    const {world, session, client} = await start(true)
    await world.clock.advance(60_000)
    session.user = 'bob'
    expect(await world.measure(Promise.all([refreshToken(client), client.publish('chat', 1)]))).toBe(ROUND_TRIP_MS)
  })
})

test('tokenFor is called alongside the first attempt, as long as new topics need new tokens', async () => {
  const world = new Simulation()
  const tokenFor = vi.fn(async ({subscribe}: TokenRequest) => {
    await world.clock.wait(2 * ROUND_TRIP_MS)
    return world.sign([...subscribe, 'news:*'])
  })
  const client = world.connect({tokenFor})
  const open = async (topic: string): Promise<object> => {
    tokenFor.mockClear()
    const ms = await world.measure(client.subscribe(topic).ready)
    await world.clock.advance(1_000)
    return {roundTrips: ms / ROUND_TRIP_MS, fetches: tokenFor.mock.calls.length}
  }

  await open('user')
  expect(await open('doc:1')).toEqual({roundTrips: 4, fetches: 1})
  expect(await open('doc:2')).toEqual({roundTrips: 3, fetches: 1})
  expect(await open('news:1')).toEqual({roundTrips: 1, fetches: 1})
  expect(await open('news:2')).toEqual({roundTrips: 1, fetches: 0})
})
