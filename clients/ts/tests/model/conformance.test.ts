// Sends the same requests to the model's broker and to a real node. Their responses must be equal.
import {expect, test} from 'vitest'

import {Session} from './conformance/session.js'
import {startModel, startReal} from './conformance/targets.js'

const FOREIGN_CURSOR = 'zzzzzzzz-2'

const CASES: Record<string, (session: Session) => Promise<void>> = {
  async 'start positions and retention'(session) {
    await session.publish('chat', 'few', 'news:1', 'none', 'few', 'chat', 'few', 'few', 'jobs')
    const starts = ['now', 'earliest', '600000ms', '0ms', FOREIGN_CURSOR, ...session.cursors, ...session.times]

    for (const names of ['topic=chat&match=news:*', 'topic=few&topic=none&topic=chat', 'topic=none', 'topic=lobby']) {
      for (const after of starts) await session.replay(`${names}&after=${after}`)
      for (const tail of [1, 3]) await session.replay(`${names}&tail=${tail}`)
    }
  },

  async 'deleted and recreated topics'(session) {
    await session.publish('chat', 'news:2', 'few', 'chat')
    await session.target.delete('news:2')
    await session.target.delete('few')
    await session.publish('jobs', 'few', 'few', 'few', 'chat')

    for (const names of ['topic=news:2', 'match=news:*&topic=chat', 'topic=few']) {
      for (const after of ['earliest', ...session.cursors, ...session.times])
        await session.replay(`${names}&after=${after}`)
      await session.replay(`${names}&tail=1`)
    }
  },

  async 'detailed gaps'(session) {
    await session.publish('chat', 'none', 'news:2', 'few', 'none')
    await session.target.delete('news:2')
    await session.target.delete('few')
    await session.publish('few', 'few', 'none', 'few', 'chat')

    // The order of a gap's topics is unspecified, so each gap here has one.
    for (const names of ['topic=few&topic=chat', 'topic=none&match=news:*']) {
      for (const after of [FOREIGN_CURSOR, ...session.cursors])
        await session.replay(`${names}&after=${after}&gaps=detailed`)
    }
  },

  async 'live events'(session) {
    const stream = await session.open('topic=none&match=news:*&presence=lobby&user=bob')
    await stream.readUntil('repl.ready')
    await session.publish('none', 'chat', 'news:2', 'chat')
    await session.target.delete('news:2')
    await session.publish('chat')
    const leave = await session.target.join('lobby', 'bob')
    await stream.readUntil('"online":true')
    leave()
    await stream.readUntil('"online":false')
  },

  async 'resumed presence'(session) {
    await session.publish('chat')
    await session.target.join('lobby', 'bob')
    await session.target.join('lobby', 'cy')

    for (const after of ['now', FOREIGN_CURSOR, ...session.cursors]) {
      for (const versions of ['', '2.', '4.4', '.2', '9.9']) {
        await session.replay(`presence=lobby&presence=room:1&user=cy&presenceVersions=${versions}&after=${after}`)
      }
    }
  },

  async polls(session) {
    const query = 'topic=news:2&topic=none&presence=lobby&tail=1'
    await session.publish('news:2', 'news:2')
    await session.poll(query, 0)
    await session.poll(query, 10)
    await session.publish('none', 'news:2', 'chat')
    await session.poll(query, 50_000)
    await session.target.join('lobby', 'bob')
    await session.target.delete('news:2')
    await session.poll(query, 50_000)
    await session.poll(query, 10)
  },

  async 'the buffering check'(session) {
    const stream = await session.open('check=buffering')
    await stream.readToEnd()
  },

  async 'publishes and their retries'(session) {
    const single = {headers: {'Content-Type': 'application/json', 'Idempotency-Key': 'a'}, body: '{"value":1}'}
    const batch = {
      headers: {'Content-Type': 'application/x-ndjson'},
      body: '{"key":"a","value":1}\n{"key":"b","value":2,"type":"deleted"}',
    }
    for (const request of [single, single, batch, batch])
      await session.request('/topics/chat', {method: 'POST', ...request})
    await session.request('/cursor')
    await session.replay('topic=chat&after=earliest')
  },

  async rejections(session) {
    session.signIn({subscribe: ['chat', 'news:1'], publish: ['jobs']})
    const forbidden = ['presence=room:2', 'user=eve', 'topic=secret&topic=room:1', 'match=vault:*']
    for (const index of forbidden.keys()) await session.request(`/sse?topic=chat&${forbidden.slice(index).join('&')}`)
    await session.request('/sse')

    const publish = {method: 'POST', headers: {'Content-Type': 'application/json'}, body: '{"value":1}'}
    for (const topic of ['chat', 'secret']) await session.request(`/topics/${topic}`, publish)
    const lines = ['chat', 'jobs', 'secret'].map((topic) => JSON.stringify({topic, messages: [{value: 1}]}))
    const headers = {'Content-Type': 'application/x-ndjson'}
    await session.request('/publishes', {method: 'POST', headers, body: lines.join('\n')})

    session.signIn({subscribe: ['chat']}, -600)
    for (const path of ['/sse?topic=chat', '/sse', '/cursor', '/livez', '/readyz']) await session.request(path)

    session.useToken('forged')
    await session.request('/sse?topic=chat')
  },

  async 'a pattern that the token allows in part'(session) {
    await session.publish('news:1', 'news:2')
    session.signIn({subscribe: ['news:1']})
    await session.replay('match=news:*&after=earliest')
  },
}

test.each(Object.entries(CASES))("the model's broker responds like a real node: %s", async (_name, play) => {
  const real = new Session(await startReal())
  const model = new Session(await startModel())

  await Promise.all([play(real), play(model)])

  expect(model.transcript).toEqual(real.transcript)
})
