import assert from 'node:assert/strict'
import test from 'node:test'

import {Balancer} from './support/balancer.js'
import {Broker} from './support/broker.js'
import {globalPosition, inOrder} from './support/history.js'
import {openPage, skip, subscribe} from './support/page.js'
import {until} from './support/until.js'

test("several topics and a pattern arrive complete and in the cluster's order", {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create')
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=news&topic=chat&match=orders:*`)
  await stream.next('repl.ready')

  const wanted = ['news', 'chat', 'orders:1', 'orders:2']
  const others = ['weather', 'orders', 'orders:1:items']
  const publisher = async (_, publisher) => {
    const published = []
    for (let n = 0; n < 100; n++) {
      const topic = [...wanted, ...others][(n + publisher) % 7]
      published.push(await node.publish(topic, {value: {publisher, n, text: 'ü\u2028"\\\n'}}))
    }
    return published
  }
  const published = inOrder((await Promise.all(Array.from({length: 8}, publisher))).flat())
  const expected = published.filter(({topic}) => wanted.includes(topic))

  await stream.message(expected.at(-1).id)
  assert.deepEqual((await stream.messages()).map(({data}) => data), expected)
  assert.deepEqual(await stream.state(), {opened: 1, failed: 0, readyState: 'open'})
})

test('retained messages come first, then repl.ready, then new messages', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const old = await node.publish('news', {value: 'old'})
  const stream = await subscribe(await openPage(t), `${node.url}/topics/news/sse?after=earliest`)
  await stream.next('repl.ready')
  const fresh = await node.publish('news', {value: 'new'})
  await stream.message(fresh.id)
  const ready = {type: 'repl.ready', id: old.id, data: {cursor: old.id}}
  const message = (data) => ({type: 'message', id: data.id, data})
  assert.deepEqual(await stream.events(), [message(old), ready, message(fresh)])
})

test('an EventSource receives presence, also after it reconnects', {skip}, async (t) => {
  const node = await Broker.start(t, '--presence-grace', '1s')
  await node.send('POST', '/topics', {name: 'room', presence: true})
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=room&presence=room`)
  await stream.next('repl.ready')
  const members = async () => {
    const known = {version: 0, ids: new Set()}
    for (const {type, data} of await stream.events()) {
      if (type !== 'repl.presence' || (!data.members && data.version <= known.version)) continue
      known.version = data.version
      if (data.members) known.ids = new Set(data.members.map(({id}) => id))
      for (const {id} of data.joined ?? []) known.ids.add(id)
      for (const id of data.left ?? []) known.ids.delete(id)
    }
    return [...known.ids].sort().join()
  }
  const joinAs = async (user) => (await subscribe(await openPage(t), `${node.url}/sse?topic=room&as=${user}`)).next('repl.ready')
  await joinAs('ada')
  await until('Ada to be present', async () => (await members()) === 'ada')
  const message = await node.publish('room', {value: 1})
  await stream.message(message.id)

  await node.kill()
  await node.run()
  await joinAs('bob')
  await until('both to be present', async () => (await members()) === 'ada,bob')
  assert.equal((await stream.messages()).length, 1, 'the last event id is that of a message')
})

test('the user of an EventSource stays a member through rechecks, however short the grace is', {skip}, async (t) => {
  const node = await Broker.start(t, '--presence', 'room', '--presence-recheck', '1s', '--presence-grace', '100ms')
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=room&as=ada`)
  const since = async () => (await node.get('/users/ada/presence')).since
  const first = await until('Ada', since)
  await until('four rechecks', async () => (await stream.state()).opened > 4)
  assert.equal(await since(), first)
})

test('a message with a type arrives as that event', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('shop')
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=shop`, ['order-placed'])
  await stream.next('repl.ready')
  await node.publish('shop', {value: 1, type: 'order-placed'})
  await node.publish('shop', {value: 2, type: 'nobody-listens'})
  const last = await node.publish('shop', {value: 3})
  await stream.message(last.id)
  const messages = (await stream.messages()).map(({type, data}) => [type, data.value])
  assert.deepEqual(messages, [['order-placed', 1], ['message', 3]])
})

test('deleting a topic sends repl.topic, and the stream continues when it is created again', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=news`)
  await stream.next('repl.ready')
  await node.delete('news')
  assert.deepEqual((await stream.next('repl.topic')).data, {topic: 'news', deleted: true})
  await node.create('news')
  await stream.message((await node.publish('news', {value: 'again'})).id)
  assert.deepEqual(await stream.state(), {opened: 1, failed: 0, readyState: 'open'})
})

test('messages that expired while the page was offline are reported as repl.gap, before the next message', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news', {maxMessages: 5})
  const balancer = await Balancer.start(t, [node])
  const stream = await subscribe(await openPage(t), `${balancer.url}/sse?topic=news`)
  await stream.next('repl.ready')
  const seen = await node.publish('news', {value: 'seen'})
  await stream.message(seen.id)

  balancer.goOffline()
  const missed = []
  for (let n = 0; n < 20; n++) missed.push(await node.publish('news', {value: n}))
  balancer.goOnline()

  const kept = missed.slice(-5)
  await stream.message(kept.at(-1).id)
  const events = (await stream.events()).slice(2)
  const {type, data: gap} = events.shift()
  assert.equal(type, 'repl.gap')
  assert.deepEqual(gap, {requested: seen.id, firstAvailable: kept[0].id, reason: 'retention', topics: ['news']})
  assert.deepEqual(events.filter(({type}) => type === 'message').map(({data}) => data), kept)
})

test('a page without messages still receives cursors to resume from', {skip}, async (t) => {
  const node = await Broker.start(t, '--keep-alive', '200ms')
  await node.create('quiet')
  await node.create('busy', {maxMessages: 1})
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=quiet`)
  await stream.next('repl.ready')
  for (let n = 0; n < 10; n++) await node.publish('busy', {value: n})
  const newest = await node.publish('busy', {value: 'newest'})
  await until('a cursor beyond it', async () => globalPosition(await stream.next('repl.cursor')) >= globalPosition(newest))
  assert.deepEqual((await stream.messages()), [])
})

test('a page reconnects to its only node after a crash, and misses nothing', {skip}, async (t) => {
  const node = await Broker.start(t)
  await node.create('news')
  const stream = await subscribe(await openPage(t), `${node.url}/sse?topic=news`)
  await stream.next('repl.ready')
  const published = []
  for (let restarts = 0; restarts < 3; restarts++) {
    for (let n = 0; n < 10; n++) published.push(await node.publish('news', {value: `${restarts}:${n}`}))
    await node.kill()
    await until('the page to notice', async () => (await stream.state()).failed > restarts)
    await node.run()
  }
  published.push(await node.publish('news', {value: 'last'}))
  await stream.message(published.at(-1).id)
  assert.deepEqual((await stream.messages()).map(({data}) => data), published)
})

test('a node that is still starting does not close an EventSource for good', {skip}, async (t) => {
  const seed = await Broker.start(t, '--bootstrap')
  await seed.create('news')
  await seed.kill()
  // It can't become ready before it joins, and there is no node to join.
  const joining = await Broker.prepare(t, '--join', seed.peer)
  joining.spawn()
  await until('the port to respond', () => fetch(`${joining.url}/livez`).then(({ok}) => ok, () => false))
  assert.equal((await fetch(`${joining.url}/readyz`)).status, 503)

  const stream = await subscribe(await openPage(t), `${joining.url}/sse?topic=news`)
  await until('two refusals', async () => (await stream.state()).failed >= 2)
  assert.notEqual((await stream.state()).readyState, 'closed')
  assert.deepEqual(await stream.events(), [])

  await seed.run()
  await stream.next('repl.ready')
  const published = await seed.publish('news', {value: 'here'})
  await stream.message(published.id)
})
