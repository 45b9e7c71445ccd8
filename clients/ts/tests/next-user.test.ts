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
