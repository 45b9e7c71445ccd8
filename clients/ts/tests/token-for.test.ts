// The option `tokenFor`, with a real node that is 80 ms away.
import {expect, onTestFinished, test} from 'vitest'

import {createClient, createTopic, history, publishAll, response, type TokenRequest} from '../src/index.js'
import {createRecentList} from '../src/react/message-list.js'
import {createMessageStore} from '../src/react/message-store.js'
import {until} from './support/cluster.js'
import {startLink} from './support/link.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

/** A page that is subscribed to `user`. Its backend grants every topic that isn't secret. */
async function start() {
  const node = await startNodeWithAuth()
  const requests: TokenRequest[] = []
  const allowed = (topics: string[]): string[] => topics.filter((topic) => !topic.startsWith('secret'))
  const client = createClient({
    url: await startLink(node.url),
    tokenFor(request) {
      requests.push(request)
      return sign({subscribe: allowed(request.subscribe), publish: allowed(request.publish)})
    },
  })
  onTestFinished(client.close)
  await client.subscribe('user').ready
  return {client, requests, backend: writer(node)}
}

test('it takes precedence over `token`', async () => {
  const {url} = await startNodeWithAuth()
  const client = createClient({url, token: 'invalid', tokenFor: ({publish}) => sign({publish})})
  onTestFinished(client.close)
  expect(await client.publish('news', 1)).toMatchObject({seq: 1})
})

test('topics that are opened together share a fetch, and closed ones drop out', async () => {
  const {client, requests} = await start()
  const documents = ['doc:1', 'doc:2'].map((topic) => client.subscribe(topic))
  await Promise.all(documents.map(({ready}) => ready))
  documents[0]?.unsubscribe()
  await client.subscribe('doc:3').ready
  expect(requests).toEqual([
    {reason: 'first', subscribe: ['user'], publish: []},
    {reason: 'refused', subscribe: ['user', 'doc:1', 'doc:2'], publish: []},
    {reason: 'refused', subscribe: ['user', 'doc:2', 'doc:3'], publish: []},
  ])
})

test("history, a response, presence and a hook's store ask to read their topics", async () => {
  const {client, requests, backend} = await start()
  await createTopic(backend, 'room', {}, {presence: true})
  for (const topic of ['doc:a/b', 'answer']) await backend.publish(topic, 'text', {end: true})

  await history(client, 'doc:a/b').next()
  expect(await (await response(client, 'answer')).text()).toContain('data: text')
  await client.presence('room').ready
  const store = createMessageStore(client, 'chat', 'now', createRecentList(1), true)
  onTestFinished(store.subscribe(() => {}))
  await until('the hook', () => store.snapshot().isReady)

  const asked = requests.map(({subscribe}) => subscribe.join())
  expect(asked).toEqual(['user', 'user,doc:a/b', 'user,answer', 'user,room', 'user,room,chat'])
  expect(requests.flatMap(({publish}) => publish)).toEqual([])
})

test('publishing to topics in turn costs one fetch for each, and only ten are kept', async () => {
  const {client, requests} = await start()
  for (const topic of ['a', 'b', 'a', 'b']) await client.publish(topic, 1)
  const digits = [...'0123456789']
  await publishAll(
    client,
    digits.map((topic) => ({topic, value: 1})),
  )
  await client.publish('c', 1)
  expect(requests.map(({publish}) => publish.join(''))).toEqual(['', 'a', 'ba', '0123456789ba', 'c0123456789'])
})

test('rejected publishes do not keep another topic from getting its token', async () => {
  const {client} = await start()
  for (const n of [1, 2, 3, 4])
    await expect(client.publish(`secret:${n}`, 1)).rejects.toMatchObject({name: 'RefusedError'})
  expect(await client.publish('doc:1', 1)).toMatchObject({seq: 1})
})
