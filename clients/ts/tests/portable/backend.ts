import {createClient, type Client, type ReplError} from '../../src/index.js'
import * as server from '../../src/server/index.js'
import {assertEqual, eventually} from './scenarios.js'

/** An empty node, and the keys whose tokens it takes. */
export interface Setup {
  readonly url: string
  readonly secret: string
  readonly privateKeys: readonly (readonly [server.SigningAlgorithm, string])[]
}

const BACKEND = {service: true, admin: true, lift: true, publish: '**', subscribe: '**', presence: '**'}

/** Uses every function of `/server`, and throws if a check fails. */
export async function runBackend({url, secret, privateKeys}: Setup): Promise<void> {
  const backend = createClient({url, token: () => server.signToken(secret, BACKEND)})
  const policy = await server.setPolicy(backend, 'user:*', {autoCreate: true, presence: true})
  assertEqual(await server.listPolicies(backend), [policy])

  const subject = 'f:*/Zoë?&+'
  const topic = server.topicName('user', subject)
  const outcome = (client: Client): Promise<unknown> =>
    client.publish(topic, 1).then(
      () => 'stored',
      (error: ReplError) => error.code,
    )
  for (const [algorithm, key] of privateKeys) {
    const token = await server.signToken(key, {algorithm, publish: topic})
    assertEqual([algorithm, await outcome(createClient({url, token}))], [algorithm, 'stored'])
  }

  const claims = {subject, tokenId: 'one', data: {name: '李'}, publish: topic, subscribe: [topic]}
  const user = createClient({url, token: await server.signToken(secret, claims), streamPerSubscription: true})
  assertEqual(await server.isOnline(backend, subject), false)
  const room = user.presence(topic)
  const subscription = user.subscribe(topic)
  await eventually('a member', () => room.members.size === 1)
  const members = await server.getMembers(backend, topic)
  assertEqual(
    members.map(({id, data}) => [id, data]),
    [[subject, claims.data]],
  )
  assertEqual(await server.isOnline(backend, subject), true)
  for (const each of [room, subscription]) each.unsubscribe()

  for (const target of [{tokenId: 'one'}, {subject}]) {
    await server.revoke(backend, target)
    assertEqual(await outcome(user), 'invalid-token')
    // The second call finds nothing to do, as a retry may.
    for (let n = 0; n < 2; n++) await server.lift(backend, target)
    assertEqual(await outcome(user), 'stored')
  }

  for (let n = 0; n < 2; n++) await server.deletePolicy(backend, 'user:*')
  assertEqual(await server.listPolicies(backend), [])

  const abort = new AbortController()
  const pending = backend.request({path: '/cursor', signal: abort.signal})
  const queued = backend.publish(topic, 1, {signal: abort.signal})
  abort.abort('stopped')
  const reasons = await Promise.all([pending, queued].map((call) => call.catch((reason: unknown) => reason)))
  assertEqual(reasons, ['stopped', 'stopped'])
}
