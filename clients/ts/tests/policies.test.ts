import {expect, onTestFinished, test} from 'vitest'

import {createClient} from '../src/index.js'
import {listPolicies, setPolicy} from '../src/server/index.js'
import {startNode} from './support/cluster.js'

test('a listed policy can be changed and set again', async () => {
  const client = createClient({url: (await startNode()).url})
  onTestFinished(client.close)
  const settings = {retention: {maxMessages: 5}, presence: true, presenceLog: 'comings', expireAfterSeconds: 60}
  await setPolicy(client, 'room:*', settings)
  const listed = await listPolicies(client)
  // The topic of the presence log doesn't exist.
  expect(listed).toMatchObject([{warning: expect.any(String)}])

  for (const policy of listed) await setPolicy(client, policy.pattern, {...policy, autoCreate: true})

  expect(await listPolicies(client)).toEqual([{...listed[0], autoCreate: true}])
})
