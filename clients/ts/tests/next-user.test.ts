import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {createClient, createPublisher, publishAll, refreshToken} from '../src/index.js'
import {BROKER_URL} from './model/world/network.js'
import {Simulation} from './support/simulation.js'

test("the next user's publish gets a new token, although the previous user's were useless", async () => {
  const world = new Simulation()
  let user = 'ada'
  const client = world.connect({
    tokenFor: ({subscribe, publish}) => world.sign(user === 'bob' ? [...subscribe, ...publish] : subscribe, user),
  })
  await world.measure(client.subscribe('news').ready)
  for (const value of [1, 2]) await world.measure(expect(client.publish('chat', value)).rejects.toThrow('not-found'))

  user = 'bob'
  await world.measure(refreshToken(client))
  await world.measure(expect(client.publish('chat', 3)).resolves.toMatchObject({seq: 1}))
})

test("a publish from before the next user's first token survives their next refreshToken", async () => {
  const world = new Simulation()
  let user = 'ada'
  const client = world.connect({token: () => world.sign(['*'], user)})
  await world.measure(client.subscribe('news').ready)
  world.proxy.inject({name: 'gateway error', path: '/topics', status: 502, durationMs: 2_000})

  user = 'bob'
  const signedIn = refreshToken(client)
  const published = client.publish('chat', 1)
  await world.measure(signedIn)
  await world.measure(Promise.all([refreshToken(client), expect(published).resolves.toMatchObject({seq: 1})]))
})

test('a publish is not sent as the next user if its token function waits for their sign-in', async () => {
  const world = new Simulation()
  let user = Promise.resolve('ada')
  const client = world.connect({token: async () => world.sign(['*'], await user)})
  await world.measure(client.publish('chat', 0))
  await refreshToken(client)

  user = world.clock.wait(300).then(() => 'bob')
  const ofAda = client.publish('chat', 1)
  await world.clock.advance(100)
  await world.measure(Promise.all([refreshToken(client), expect(ofAda).rejects.toThrow('user-changed')]))
})

describe("a publisher that still has the previous user's message", () => {
  const REJECTED = {reason: {code: 'user-changed'}}
  const STORED = {value: {seq: 1}}

  test.each([
    {isSubscribed: true, options: {}, outcome: STORED},
    {isSubscribed: false, options: {}, outcome: STORED},
    {isSubscribed: true, options: {batchMax: 1}, outcome: STORED},
    {isSubscribed: true, options: {stopOnFailure: true}, outcome: REJECTED},
  ])("stores the next user's, unless it stops on failure: %j", async ({isSubscribed, options, outcome}) => {
    const world = new Simulation()
    let user = 'ada'
    const client = world.connect({token: () => world.sign(['*'], user)})
    await world.measure(isSubscribed ? client.subscribe('news').ready : client.publish('news', 0))
    const publisher = createPublisher(client, 'chat', options)
    const ofAda = [publisher.publish(1), publisher.publish(2)]

    user = 'bob'
    const signedIn = refreshToken(client)
    const results = Promise.allSettled([...ofAda, publisher.publish(3)])
    await world.measure(Promise.all([signedIn, results]))
    expect(await results).toMatchObject([REJECTED, REJECTED, outcome])
  })

  test('rejects its whole queue if the user has changed without refreshToken', async () => {
    const world = new Simulation()
    let user = 'ada'
    const client = world.connect({token: () => world.sign(['*'], user, 5)})
    world.proxy.inject({name: 'gateway error', path: '/topics', status: 502, durationMs: 10_000})
    const publisher = createPublisher(client, 'chat', {batchMax: 1})
    const results = Promise.allSettled([publisher.publish(1), publisher.publish(2)])
    await world.clock.advance(1_000)

    user = 'bob'
    await world.measure(results)
    expect(await results).toMatchObject([REJECTED, REJECTED])
  })
})

describe('publishes that have had no token', () => {
  /** A page that has published as Ada. Its token route takes 300 ms, and fails while nobody is signed in. */
  async function start() {
    const world = new Simulation()
    const cookie = {user: 'ada'}
    const client = world.connect({
      async token() {
        const {user} = cookie
        await world.clock.wait(300)
        if (!user) throw new Error('401')
        return world.sign(['*'], user)
      },
    })
    await world.measure(client.publish('chat', 0))

    /** Publishes directly, behind another message, and through a publisher. Resolves with the distinct outcomes. */
    const publish = async (): Promise<string> => {
      const calls = [client.publish('chat', 1), client.publish('chat', 2), createPublisher(client, 'jobs').publish(3)]
      const results = await Promise.allSettled(calls)
      return [...new Set(results.map((result) => ('reason' in result ? result.reason.code : 'stored')))].join()
    }
    return {world, cookie, client, publish}
  }

  const OUTCOMES = [
    ['ada', 'stored'],
    ['bob', 'user-changed'],
  ]

  test.each(OUTCOMES)('made by %s just before Ada signs in again: %s', async (user, outcome) => {
    const {world, cookie, client, publish} = await start()
    cookie.user = user
    await refreshToken(client)
    const published = publish()
    await world.clock.advance(100)

    cookie.user = 'ada'
    await world.measure(Promise.all([refreshToken(client), expect(published).resolves.toBe(outcome)]))
  })

  test.each(OUTCOMES)("when a closed client's token route recovers for %s: %s", async (user, outcome) => {
    const {world, cookie, client, publish} = await start()
    cookie.user = ''
    const published = publish()
    client.close()
    await world.clock.advance(1_000)

    cookie.user = user
    await world.measure(expect(published).resolves.toBe(outcome))
  })

  test.each(OUTCOMES)('when a subscribed client is closed as %s signs in: %s', async (user, outcome) => {
    const {world, cookie, client, publish} = await start()
    await world.measure(client.subscribe('news').ready)
    const published = publish()
    client.close()

    cookie.user = user
    await world.measure(expect(published).resolves.toBe(outcome))
  })

  test.each(OUTCOMES)('when a subscribed client calls refreshToken as %s signs in: %s', async (user, outcome) => {
    const {world, cookie, client, publish} = await start()
    await world.measure(client.subscribe('news').ready)
    const published = publish()

    cookie.user = user
    await world.measure(Promise.all([refreshToken(client), expect(published).resolves.toBe(outcome)]))
  })

  test('are stored if the next user calls refreshToken again once their first token has arrived', async () => {
    const {world, cookie, client, publish} = await start()
    world.proxy.inject({name: 'gateway error', path: '/topics', status: 502, durationMs: 2_000})
    cookie.user = 'bob'
    await refreshToken(client)
    const published = publish()
    await world.clock.advance(400)

    await world.measure(Promise.all([refreshToken(client), expect(published).resolves.toBe('stored')]))
  })

  test("are stored if they follow refreshToken, although the closed client's first fetch fails", async () => {
    const {world, cookie, client, publish} = await start()
    cookie.user = ''
    await refreshToken(client)
    const published = publish()
    client.close()
    await world.clock.advance(100)

    cookie.user = 'bob'
    await world.measure(expect(published).resolves.toBe('stored'))
  })

  test('are stored if the next user makes them on an idle client, and closes it at once', async () => {
    const {world, cookie, client, publish} = await start()
    cookie.user = 'bob'
    const published = publish()
    client.close()
    await world.measure(expect(published).resolves.toBe('stored'))
  })
})

test.for([
  {origin: BROKER_URL, options: {}, code: 'closed'},
  {origin: BROKER_URL, options: {url: async () => BROKER_URL, token: () => ''}, code: 'closed'},
  {origin: 'https://other.invalid', options: {credentials: 'include'}, code: 'closed'},
  {origin: 'https://other.invalid', options: {}},
  {origin: BROKER_URL, options: {credentials: 'omit'}},
  {origin: BROKER_URL, options: {token: 'of-ada'}},
  {options: {}},
] as const)('close rejects unfinished publishes only if a cookie alone identifies the user: %j', async (example) => {
  if ('origin' in example) vi.stubGlobal('location', {origin: example.origin})
  onTestFinished(() => void vi.unstubAllGlobals())
  const world = new Simulation()
  const headers = {Authorization: world.sign()}
  const client = createClient({
    url: BROKER_URL,
    clock: world.clock,
    fetch: (url, init) =>
      `${url}`.includes('/messages')
        ? world.clock.wait(2_000).then(() => Response.json({messages: [{seq: 1}]}))
        : world.network.fetch(url, {...init, headers: {...init?.headers, ...headers}}),
    ...example.options,
  })
  world.broker.unavailableUntil = 2_000

  const results = Promise.allSettled([
    client.publish('chat', 1),
    client.publish('chat', 2),
    createPublisher(client, 'jobs').publish(3),
    publishAll(client, [{topic: 'news:1', value: 4}]),
  ])
  await world.clock.advance(1_000)
  client.close()
  await world.measure(results)
  const outcome = 'code' in example ? {reason: {code: example.code}} : {status: 'fulfilled'}
  expect(await results).toMatchObject(Array(4).fill(outcome))
})
