import {once} from 'node:events'
import {Readable} from 'node:stream'

import {expect, onTestFinished, test, vi} from 'vitest'

import {createClient, getTopic} from '../src/index.js'
import {runOf, setPolicy, type Run} from '../src/server/index.js'
import {connect, stored, TOO_LARGE} from './support/answers.js'
import {until} from './support/cluster.js'

const read = async (run: Run): Promise<string> => (await run.response()).text()
const valuesOf = async (run: Run): Promise<string[]> => (await read(run)).match(/(?<=^data: ).*/gm) ?? []

function silenceErrors(): unknown[][] {
  const error = vi.spyOn(console, 'error').mockImplementation(() => {})
  onTestFinished(() => error.mockRestore())
  return error.mock.calls
}

test('concurrent and later requests start a run once', async () => {
  const run = runOf(await connect(), 'ada', 7)
  const source = vi.fn(() => Readable.from(['a', 'b']))
  const starts = await Promise.all([run.start(source), run.start(source), run.start(source)])
  await Promise.all(starts.map(({finished}) => finished))
  await run.start(source)

  expect([run.topic, await valuesOf(run), source.mock.calls.length]).toEqual(['answers:ada%3A7', ['a', 'b'], 1])
})

test('no two pairs of user and id share a topic or a claim', async () => {
  const client = await connect()
  const texts = ['a', 'a:a', 'a%3Aa', 'a:claim', '*/ ä\n']
  const pairs = texts.flatMap((user) =>
    texts.map((id) => ({run: runOf(client, user, id), value: JSON.stringify([user, id])})),
  )

  await Promise.all(pairs.map(async ({run, value}) => (await run.start(() => Readable.from([value]))).finished))
  for (const {run, value} of pairs) {
    expect(run.topic).toMatch(/^answers:[^:*]+$/)
    expect(await valuesOf(run)).toEqual([value])
  }
})

test('a missing user is refused', () => {
  const client = createClient({url: 'http://127.0.0.1:1'})
  expect(() => runOf(client, undefined as never, 'id')).toThrow(TypeError)
})

test('a stop aborts a source that is silent, and is no error', async () => {
  const errors = silenceErrors()
  const client = await connect()
  const run = runOf(client, 'ada', 7)
  let isAborted = false
  const {finished} = await run.start(async function* (signal) {
    await once(signal, 'abort')
    isAborted = true
    yield signal.throwIfAborted()
  })

  await runOf(client, 'ada', 7).stop('stopped')
  await finished
  await until('the abort', () => isAborted)
  await run.stop('again')
  expect([await valuesOf(run), errors]).toEqual([['stopped'], []])
})

test('a stop that overtakes the request keeps the run from starting', async () => {
  const run = runOf(await connect(), 'ada', 7)
  const source = vi.fn(() => Readable.from(['a']))
  await run.stop()
  await run.start(source)
  expect([await valuesOf(run), source.mock.calls]).toEqual([[], []])
})

test("a source's exception reaches the log, and the readers learn only of the failure", async () => {
  const errors = silenceErrors()
  const run = runOf(await connect(), 'ada', 7)
  const {finished} = await run.start(() => {
    throw new Error('no messages')
  })

  await finished
  expect(await read(run)).toMatch(/^event: error\n.*The writer has failed/m)
  expect(await read(run)).not.toContain('no messages')
  expect(errors).toEqual([['repl: the run answers:ada%3A7 has failed:', new Error('no messages')]])
})

test('a silent source publishes heartbeats, which no reader gets', async () => {
  const client = await connect()
  const run = runOf(client, 'ada', 7)
  // The claim's setting gives the interval. The run's own topic then can't end on a busy machine.
  await setPolicy(client, `${run.topic}%3Aclaim`, {autoCreate: true, endAfterSeconds: 1})
  const untilStored = (count: number): Promise<unknown> =>
    until('heartbeats', async () => Number((await getTopic(client, run.topic))?.messages) >= count)
  await run.start(async function* () {
    await untilStored(1)
    yield* ['a', TOO_LARGE]
    await untilStored(14)
    yield 'b'
  })

  expect(await valuesOf(run)).toEqual(['a', TOO_LARGE, 'b'])
  expect((await stored(client, run.topic)).map(({value}) => value)).toEqual(['a', TOO_LARGE, 'b', null])
})
