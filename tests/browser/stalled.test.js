import assert from 'node:assert/strict'
import {readFileSync, writeFileSync} from 'node:fs'
import test from 'node:test'

import {Broker} from './support/broker.js'
import {Subscriber} from './support/subscriber.js'
import {until, untilEqual} from './support/until.js'

/** All subscribers read `news`. One also reads `bulk`, which exceeds its socket's buffers when it stops reading. */
const SUBSCRIBERS = 1_000
const BOTH = '/sse?topic=news&topic=bulk'
const BULK = {messages: 512, valueBytes: 60 * 1024}
const NEWS = {messages: 40, valueBytes: 1024}

/** No checkpoints, whose temporary memory would distort the measurement. */
const NO_CHECKPOINT = ['--checkpoint-bytes', '1GiB', '--checkpoint-interval', '1h']

/** How far the publisher may be ahead of the slowest active subscriber, so that none of them falls behind. */
const AHEAD = 4

/** The first round of publishes fills the topics, and later ones replace their messages. The last one is compared. */
const READ_ROUNDS = 4

/** Only the last round is retained, so messages held for the stalled subscriber would show up as extra memory. */
const STALLED_ROUNDS = 4

/**
 * Limit for the memory cost of a stalled subscriber. Its buffers take less than 1 MiB; the rest allows for variation
 * between rounds. Its unread messages are at least ten times as large.
 */
const COST_MAX_KIB = 8192

test('a stalled subscriber among a thousand delays no other, and costs the server no memory', async (t) => {
  const node = await Broker.start(t, ...NO_CHECKPOINT)
  await node.create('news', {maxMessages: NEWS.messages})
  await node.create('bulk', {maxMessages: BULK.messages, maxBytes: 1024 ** 3})
  const slow = new Subscriber(t, node, BOTH)
  const others = Array.from({length: SUBSCRIBERS - 1}, () => new Subscriber(t, node, '/sse?topic=news'))
  await until('all to be ready', () => [slow, ...others].every(({isReady}) => isReady))

  const consumed = []
  let whileReadKib
  for (let n = 0; n < READ_ROUNDS; n++) {
    consumed.push(...(await round(node, others)))
    await until('the slow subscriber to have read it', () => slow.ids.length === consumed.length)
    whileReadKib = peakKib(node)
  }
  slow.socket.pause()
  const missed = []
  for (let n = 0; n < STALLED_ROUNDS; n++) missed.push(...(await round(node, others)))
  const whileStalledKib = peakKib(node)

  t.diagnostic(`peak memory: ${whileReadKib} KiB while all read, ${whileStalledKib} KiB while one did not`)
  const costKib = whileStalledKib - whileReadKib
  assert.ok(costKib <= COST_MAX_KIB, `a stalled subscriber costs ${costKib} KiB`)

  const closed = /^repl_http_connections_closed_total\{reason="stalled"\} 1$/m
  await until('the stalled connection to be closed', async () => closed.test(await metrics(node)))
  await untilEqual('one subscriber less', async () => (await node.get('/topics/news')).subscribers, SUBSCRIBERS - 1)

  // The subscriber reads again. It gets what its socket had buffered, and resumes from there with a report of
  // the messages that it missed (a gap), then the retained ones.
  slow.socket.resume()
  await until('the end of its stream', () => slow.socket.destroyed)
  const buffered = slow.ids.slice(consumed.length)
  const missedKib = ((missed.length - buffered.length - STALLED_ROUNDS * NEWS.messages) * BULK.valueBytes) / 1024
  t.diagnostic(`unread messages: ${missedKib} KiB`)
  assert.ok(missedKib > 10 * COST_MAX_KIB)
  assert.deepEqual(slow.ids, [...consumed, ...missed.slice(0, buffered.length)])
  const resumed = new Subscriber(t, node, BOTH, slow.ids.at(-1))
  await until('the rest', () => resumed.isReady)
  assert.deepEqual(resumed.gaps, [{reason: 'retention', topics: ['news', 'bulk']}])
  assert.deepEqual(resumed.ids, missed.slice(-BULK.messages - NEWS.messages))
})

/** Publishes a round while all other subscribers follow. Returns the published ids. */
async function round(node, others) {
  const before = others[0].ids.length
  const [bulk, news] = [[], []]
  for (let n = 0; n < BULK.messages; n++) bulk.push((await node.publish('bulk', {value: 'x'.repeat(BULK.valueBytes)})).id)
  for (let n = 0; n < NEWS.messages; n++) {
    news.push((await node.publish('news', {value: 'x'.repeat(NEWS.valueBytes)})).id)
    await until('all others to follow', () => others.every(({ids}) => ids.length > before + n - AHEAD))
  }
  await until('all others to have everything', () => others.every(({ids}) => ids.length === before + news.length))
  for (const {ids} of others) assert.deepEqual(ids.slice(before), news)
  return [...bulk, ...news]
}

async function metrics(node) {
  return (await fetch(`${node.url}/metrics`)).text()
}

/** Peak memory of the process since the last call. */
function peakKib({pid}) {
  const peak = /^VmHWM:\s+(\d+) kB$/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))[1]
  writeFileSync(`/proc/${pid}/clear_refs`, '5')
  return Number(peak)
}
