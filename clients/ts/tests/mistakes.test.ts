// Habits from other libraries that plain JavaScript lets through.
import {expect, onTestFinished, test, vi} from 'vitest'

import {
  changeTopic,
  createClient,
  createPublisher,
  createTopic,
  history,
  listTopics,
  publishAll,
  watchRows,
} from '../src/index.js'
import {useRows, useSubscription, useTopic, useTopics} from '../src/react/index.js'
import {revoke, setPolicy, signToken} from '../src/server/index.js'
import {createSharedClient} from '../src/shared/index.js'
import {startBroker} from '../src/testing/index.js'
import {startNode, until} from './support/cluster.js'

const NOWHERE = 'http://127.0.0.1:9'

function captureWarnings(): unknown[][] {
  const warn = vi.spyOn(console, 'warn').mockReturnValue()
  onTestFinished(() => warn.mockRestore())
  return warn.mock.calls
}

test("Pusher's order of arguments is rejected", async () => {
  const client = createClient({url: NOWHERE})
  for (const data of [{id: 7}, [7], 'text', 7]) {
    await expect(client.publish('orders', 'paid', data as never)).rejects.toThrow('publish(topic, data, {type})')
  }
})

test('an unknown option is rejected with the valid names', async () => {
  const client = createClient({url: NOWHERE})
  const calls: [unknown: string, meant: string, call: (options: never) => unknown][] = [
    ['timeoutMs', 'answerMs', createClient],
    ['Name', 'name', createSharedClient],
    ['idempotencyKey', 'key', (options) => client.publish('a', 1, options)],
    ['timeoutMs', 'patienceMs', (options) => client.publish('a', 1, options)],
    ['singal', 'signal', (options) => publishAll(client, [], options)],
    ['linger', 'lingerMs', (options) => createPublisher(client, 'a', options)],
    ['header', 'headers', (options) => createPublisher(client, 'a').publish(1, options)],
    ['form', 'from', (options) => client.subscribe('a', options)],
    ['afterId', 'after', (from) => client.subscribe('a', {from})],
    ['topic', 'topics', (options: object) => client.subscribe({match: '*', ...options})],
    ['onJoined', 'onJoin', (options) => client.presence('a', options)],
    ['onerror', 'onError', (options) => client.status('ada', () => {}, options)],
    ['reversed', 'reverse', (options) => history(client, 'a', options).next()],
    ['maxAge', 'maxAgeSeconds', (retention) => createTopic(client, 'a', retention)],
    ['expireAfter', 'expireAfterSeconds', (options) => changeTopic(client, 'a', {}, options)],
    ['prefixes', 'prefix', (options) => listTopics(client, options).next()],
    ['onChanged', 'onChange', (options) => watchRows(client, 'a', options)],
    ['sub', 'subject', (options) => signToken('secret', options)],
    ['create', 'autoCreate', (settings) => setPolicy(client, '*', settings)],
    ['timeoutMs', 'patienceMs', (options) => revoke(client, {subject: 'ada'}, options)],
    ['arguments', 'args', startBroker],
    ['keepLast', 'keep', (options) => useTopic('a', options)],
    ['initials', 'initial', (options) => useTopics('a', options)],
    ['onGaps', 'onGap', (options) => useSubscription('a', () => {}, options)],
    ['loader', 'load', (options) => useRows('a', options)],
  ]
  for (const [unknown, meant, call] of calls) {
    const attempt = async (): Promise<unknown> => call({[unknown]: 1} as never)
    await expect(attempt()).rejects.toThrow(
      new RegExp(`has no option \`${unknown}\`. Its options are: .*\\b${meant}\\b`),
    )
  }

  const misplaced = createTopic(client, 'a', {}, {retention: {maxMessages: 1}} as never)
  await expect(misplaced).rejects.toThrow('createTopic(client, name, {maxMessages')
})

test.for(['ws', 'wss'])('a %s:// URL gives a warning that names the cause', async (scheme) => {
  const {url} = await startNode()
  const warnings = captureWarnings()
  const client = createClient({url: url.replace('http', scheme)})
  onTestFinished(() => client.close())

  client.subscribe('news', () => {})
  await until('a warning', () => warnings.length > 0)
  expect(warnings[0]).toEqual([expect.stringContaining('must begin with http:// or https://')])
})
