import {expect, test} from 'vitest'

import {refreshToken} from '../src/index.js'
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
