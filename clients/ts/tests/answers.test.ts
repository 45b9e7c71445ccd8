import {readFileSync} from 'node:fs'
import {Readable} from 'node:stream'

import {describe, expect, onTestFinished, test, vi} from 'vitest'
import {z} from 'zod'

import {createClient, createTopic, deleteTopic, getTopic, history, pipe, response} from '../src/index.js'
import type {Client, HistoryOptions, Message, PipeResult, ReplError} from '../src/index.js'
import {TOO_LARGE, connect, stored} from './support/answers.js'
import {FakeClock} from './support/clock.js'
import {leaderOf, startNode, startNodes, until, untilEqual} from './support/cluster.js'
import {MockServer, message, open} from './support/mock-server.js'
import {revoke, sign, startClient, startNodeWithAuth, writer} from './support/tokens.js'

/** The events of a raw stream, without ids and heartbeats. */
const eventsOf = async (response: Response): Promise<string> =>
  (await response.text()).replace(/^(id|retry|):.*\n/gm, '').replace(/(?<=^|\n\n)\n+/g, '')

const errorOf = (events: string): unknown => JSON.parse(/event: error\ndata: (.*)\n\n$/.exec(events)?.[1] ?? '{}').error

/** Returns a function that takes the warnings since its last call. */
function watchWarnings(): () => string[] {
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  onTestFinished(() => warn.mockRestore())
  return () => warn.mock.calls.splice(0).map(([text]) => `${text}`)
}

/** A provider's response that stays open. */
function provider() {
  const state = {isCancelled: false}
  let controller!: ReadableStreamDefaultController<Uint8Array>
  const body = new ReadableStream<Uint8Array>({
    start: (started) => void (controller = started),
    cancel: () => void (state.isCancelled = true),
  })
  const send = (text: string): void => controller.enqueue(new TextEncoder().encode(text))
  return {source: new Response(body), state, send, cut: () => controller.error(new Error('terminated'))}
}

/** See tests/answers/README.md. */
interface Case {
  name: string
  messageBytesMax?: string
  append?: boolean
  before?: {value: unknown; key?: string; end?: boolean; writerSeq?: number}[]
  events: string[]
  fill?: [string, number]
  rest?: string
  outcome: string
  read?: number
  raw?: string
  warning?: string
  cause?: string
  messages?: number
}

const CASES: Case[] = JSON.parse(readFileSync(new URL('../../../tests/answers/cases.json', import.meta.url), 'utf8'))

describe('pipe', () => {
  test.for([...new Set(CASES.map(({messageBytesMax}) => messageBytesMax))].map((limit) => limit ?? 'the default'))(
    'writes the cases of all writers, with %s as the largest message',
    async (limit) => {
      const cases = CASES.filter(({messageBytesMax = 'the default'}) => messageBytesMax === limit)
      const node = await startNode(
        '--auto-create',
        ...(cases[0]?.messageBytesMax ? ['--message-bytes-max', limit] : []),
      )
      const {url} = node
      const [client, warnings] = [createClient({url}), watchWarnings()]
      for (const [n, {name, before = [], fill, rest = '', append, ...expected}] of cases.entries()) {
        const {outcome, read, raw, cause = '', messages, warning} = expected
        const topic = `case:${n}`
        const events = expected.events.map((event) => `${event.replace('…', fill?.[0].repeat(fill[1]) ?? '')}\n\n`)
        for (const {writerSeq, ...message} of before)
          await node.send('POST', `/topics/${topic}${writerSeq ? `?writerSeq=${writerSeq}` : ''}`, message)
        const piped = pipe(client, topic, new Response(events.join('') + rest), {append})
        if (outcome === 'failed' || cause) await expect(piped, name).rejects.toThrow(cause)
        else if (outcome === 'whole') expect(await piped, name).toStrictEqual({stopped: false})
        else expect(await piped, name).toStrictEqual({stopped: true, reason: outcome})
        expect(warnings(), name).toEqual(warning ? [expect.stringContaining(warning)] : [])
        const count = (await getTopic(client, topic))?.messages
        if (messages) expect(count, name).toBe(messages)
        if (outcome === 'lost' || outcome === 'already-ended') {
          expect(count, name).toBe(before.length)
          continue
        }
        const ours = await response(client, topic)
        for (const reader of [ours, await fetch(`${url}/topics/${topic}/sse?format=raw`)]) {
          const [text, expected] = [await eventsOf(reader), raw ?? events.slice(0, read).join('')]
          expect(text.startsWith(expected), name).toBe(true)
          const end = text.slice(expected.length)
          const hasOwnError = reader === ours && events.at(-1)?.includes('RUN_ERROR')
          if (outcome === 'whole' || hasOwnError) expect(end, name).toBe('')
          else expect(errorOf(end), name).toMatchObject({reason: 'failed', message: expect.stringContaining(cause)})
        }
      }
    },
  )

  test('stores one whole answer of three writers, for each of 100 topics, while the leader is killed', async () => {
    const nodes = await startNodes('--auto-create')
    const connect = (): Client => createClient({url: nodes.map(({url}) => url)})
    const [reader, writers] = [connect(), [connect(), connect(), connect()]]
    watchWarnings()
    const leader = await until('a leader', () => leaderOf(nodes))
    const wordsOf = (writer: number): string[] =>
      Array.from({length: 20}, (_, n) => (n < 8 ? `${n}` : `${writer}-${n}`))
    const killed = until('a first piece', () => getTopic(reader, 'answer:0')).then(() => leader.kill())
    async function* model(writer: number) {
      for (const word of wordsOf(writer)) {
        if (word === '5') await killed
        yield word
      }
    }
    const answer = async (topic: string): Promise<void> => {
      // A writer that has stored nothing throws if the winner has already finished.
      const asLost = (error: ReplError): PipeResult | Promise<never> =>
        error.code === 'topic-used' ? {stopped: true, reason: 'lost'} : Promise.reject(error)
      const results = await Promise.all(writers.map((client, n) => pipe(client, topic, model(n)).catch(asLost)))
      expect(results.filter(({reason}) => reason === 'lost')).toHaveLength(2)
      const words = wordsOf(results.findIndex(({stopped}) => !stopped))
      expect(await eventsOf(await response(reader, topic))).toBe(words.map((word) => `data: ${word}\n\n`).join(''))
    }
    await Promise.all(Array.from({length: 100}, (_, n) => answer(`answer:${n}`)))
  })

  test('stores one whole answer of two writers, although the first key is forgotten', async () => {
    const node = await startNode('--auto-create', '--key-max-count', '1')
    const client = createClient({url: node.url})
    watchWarnings()
    async function* first() {
      yield* ['a', TOO_LARGE]
      await until('both pieces', async () => (await getTopic(client, 'answer'))?.messages === 11)
      expect((await pipe(client, 'answer', Readable.from(['x']))).reason).toBe('lost')
      yield 'b'
    }
    expect(await pipe(client, 'answer', first())).toEqual({stopped: false})
    expect((await stored(client)).map(({value}) => value)).toEqual(['a', TOO_LARGE, 'b', null])
  })

  test('lets a job go on from its checkpoint with append, and names that option otherwise', async () => {
    const [client, warnings] = [await connect(), watchWarnings()]
    async function* killed() {
      yield* ['row', 'row']
      await new Promise(() => {})
    }
    void pipe(client, 'answer', killed())
    await until('the first run', async () => (await getTopic(client, 'answer'))?.messages === 2)
    const rest = () => Readable.from(['row', 'total'])
    expect(await pipe(client, 'answer', rest())).toEqual({stopped: true, reason: 'lost'})
    expect(warnings()).toEqual([expect.stringMatching(/answer .* append: true/)])
    expect(await pipe(client, 'answer', rest(), {append: true})).toEqual({stopped: false})
    expect((await stored(client)).map(({value}) => value)).toEqual(['row', 'row', 'row', 'total', null])
  })

  test('reads a value that is a stream, and refuses one that holds a stream', async () => {
    const client = await connect()
    async function* of(...values: unknown[]) {
      yield* values
    }
    await pipe(client, 'answer', of('a', of('b'), new Response('data: c\n\n'), {ok: true}))
    expect((await stored(client)).map(({value}) => value)).toEqual(['a', 'b', 'c', {ok: true}, null])
    await expect(pipe(client, 'other', of({stream: of('a'), response: {}}))).rejects.toThrow('result.stream')
  })

  test('takes no response that was already read for an empty answer', async () => {
    const source = new Response('data: a\n\n')
    await source.body?.cancel()
    await expect(pipe(await connect(), 'answer', source)).rejects.toThrow('already read')
  })

  test('fails with the refusal if the node takes too little for parts, and for a piece above 16 MiB', async () => {
    const client = createClient({url: (await startNode('--auto-create', '--message-bytes-max', '500B')).url})
    for (const [length, cause] of [
      [600, 'too-large'],
      [2 ** 24 + 1, '16 MiB'],
    ] as const) {
      const topic = `answer:${length}`
      await expect(pipe(client, topic, Readable.from(['a', 'x'.repeat(length), 'b']))).rejects.toThrow(cause)
      expect(await stored(client, topic)).toMatchObject([{value: 'a'}, {headers: {'repl.end': 'failed'}}])
    }
  })

  test('stores a large value as one message if the node takes it', async () => {
    const client = createClient({url: (await startNode('--auto-create', '--message-bytes-max', '1MiB')).url})
    await pipe(client, 'answer', new Response(`data: ${TOO_LARGE}\n\n`))
    expect(await stored(client)).toHaveLength(2)
  })

  test("stores a provider's events, and response returns them as a raw stream does", async () => {
    const {url} = await startNode('--auto-create')
    const client = createClient({url})
    const events = 'event: delta\ndata:  a\ndata: b\n\ndata: {"error":false}\n\ndata: [DONE]\n\n'
    expect(await pipe(client, 'answer', Promise.resolve(new Response(`: ping\n\n${events}`)))).toEqual({stopped: false})
    expect(await stored(client)).toMatchObject([
      {type: 'delta', value: ' a\nb'},
      {value: '{"error":false}'},
      {value: '[DONE]'},
      {value: null, end: true},
    ])
    expect(await eventsOf(await response(client, 'answer'))).toBe(events)
    expect(await eventsOf(await fetch(`${url}/topics/answer/sse?format=raw`))).toBe(events)
  })

  test('and response lose and repeat nothing while each node is killed in turn', async () => {
    const nodes = await startNodes()
    const client = createClient({url: nodes.map(({url}) => url)})
    await createTopic(client, 'answer', {maxMessages: 100_000})
    const text = response(client, 'answer', {patienceMs: 300_000}).then(eventsOf)
    let count = 0
    async function* words() {
      for (const node of nodes) {
        for (let n = 0; n < 1_200; n++) yield count++
        await node.kill()
        for (let n = 0; n < 1_200; n++) yield count++
        await node.run()
      }
    }
    await pipe(client, 'answer', words())
    expect(await text).toBe(Array.from({length: count}, (_, n) => `data: ${n}\n\n`).join(''))
  })

  test('ends the topic as failed, after the pieces that came before the failure', async () => {
    const client = await connect()
    async function* throwing() {
      yield 'a'
      throw new Error('no credit')
    }
    const cases: [Response | AsyncIterable<unknown>, string[], string][] = [
      [new Response('data: a\n\n', {status: 429}), [], 'status 429'],
      [new Response('data: a\n\nevent: open\ndata: b\n\ndata: c\n\n'), ['a'], 'open'],
      [new Response('data: a\n\n').body as unknown as AsyncIterable<unknown>, [], 'not its body'],
      [throwing(), ['a'], 'no credit'],
    ]
    for (const [n, [source, values, cause]] of cases.entries()) {
      const topic = `answer:${n}`
      await expect(pipe(client, topic, source)).rejects.toThrow(cause)
      const detail =
        cause === 'status 429' ? 'source-failed: the response has the status 429' : 'The writer has failed.'
      const last = {value: detail, headers: {'repl.end': 'failed'}, end: true}
      expect(await stored(client, topic)).toMatchObject([...values.map((value) => ({value})), last])
      const error = errorOf(await eventsOf(await response(client, topic)))
      expect(error).toMatchObject({code: 'topic-incomplete', reason: 'failed', message: detail})
    }
  })

  test('fails if the body breaks, or the signal aborts', async () => {
    const client = await connect()
    const [broken, aborted, abort] = [provider(), provider(), new AbortController()]
    const results = Promise.allSettled([
      pipe(client, 'broken', broken.source),
      pipe(client, 'aborted', aborted.source, {signal: abort.signal}),
    ])
    broken.cut()
    abort.abort(new Error('enough'))
    expect(await results).toMatchObject([{reason: {message: 'terminated'}}, {reason: {message: 'enough'}}])
    expect(aborted.state.isCancelled).toBe(true)
    for (const topic of ['broken', 'aborted'])
      expect(await stored(client, topic)).toMatchObject([
        {value: 'The writer has failed.', headers: {'repl.end': 'failed'}},
      ])
  })

  test('throws for a topic that has ended with another response', async () => {
    const client = await connect()
    await pipe(client, 'answer', Readable.from(['a', 'b']))
    await expect(pipe(client, 'answer', Readable.from(['a', 'c']))).rejects.toMatchObject({code: 'topic-used'})
  })

  test('rejects an unknown option, and a value that JSON would empty', async () => {
    const client = await connect()
    await expect(pipe(client, 'answer', Readable.from([]), {linger: 1} as object)).rejects.toThrow('lingerMs')
    await expect(response(client, 'answer', {afterId: ''} as object)).rejects.toThrow('no option `afterId`')
    await expect(pipe(client, 'answer', Readable.from(['a', new Map([[1, 2]])]))).rejects.toThrow('Map')
    expect(await stored(client)).toMatchObject([{value: 'a'}, {headers: {'repl.end': 'failed'}}])
  })

  test('fails if its topic is deleted, so that the rest does not look like the whole', async () => {
    const client = await connect()
    async function* words() {
      yield 'a'
      for await (const _ of client.subscribe('answer', {from: 'earliest'})) break
      await deleteTopic(client, 'answer')
      yield 'b'
    }
    await expect(pipe(client, 'answer', words())).rejects.toMatchObject({code: 'topic-deleted'})
    expect(await stored(client)).toMatchObject([{value: 'b'}, {headers: {'repl.end': 'failed'}}])
  })

  test('cancels its source when somebody else has ended the topic', async () => {
    const client = await connect()
    const {source, send, state} = provider()
    const piped = pipe(client, 'answer', source)
    send('data: early\n\n')
    for await (const _ of client.subscribe('answer', {from: 'earliest'})) break
    await client.publish('answer', 'stop', {end: true})
    send('data: late\n\n')
    expect(await piped).toEqual({stopped: true})
    expect(state.isCancelled).toBe(true)
  })

  test("aborts a stream of Ollama's SDK when it is stopped, but not when it is complete", async () => {
    const client = await connect()
    const stream = {
      abortController: new AbortController(),
      abort: vi.fn(),
      async *[Symbol.asyncIterator]() {
        yield {response: 'a', done: false}
        if (await getTopic(client, 'stopped')) await new Promise(() => {})
      },
    }
    await pipe(client, 'complete', stream)
    expect(stream.abort).not.toHaveBeenCalled()
    await client.publish('stopped', 'stop', {end: true})
    expect(await pipe(client, 'stopped', stream)).toEqual({stopped: true, reason: 'already-ended'})
    expect(stream.abort).toHaveBeenCalledOnce()
  })

  test('is stopped if its source meets the end of this topic, but fails for that of another', async () => {
    const client = await connect()
    async function* publishing() {
      yield await client.publish('answer', 'progress')
    }
    await client.publish('answer', 'stop', {end: true})
    expect(await pipe(client, 'answer', publishing())).toEqual({stopped: true, reason: 'already-ended'})
    await expect(pipe(client, 'other', publishing())).rejects.toThrow('topic-ended')
  })

  test("takes an application's ReadableStream as values, whatever they look like", async () => {
    const client = await connect()
    watchWarnings()
    for (const values of [
      [],
      [{type: 'start'}, {type: 'text-start'}, {type: 'error'}, {choices: [{delta: {}}]}, {error: 1}],
    ]) {
      const topic = `answer:${values.length}`
      await pipe(client, topic, Readable.toWeb(Readable.from(values)))
      expect((await stored(client, topic)).map(({value}) => value)).toEqual([...values, null])
    }
  })

  test("fails if a generator of AG-UI's events stops before the end of its run", async () => {
    const client = await connect()
    const run = [{type: 'RUN_STARTED', runId: 'r'}, {type: 'TEXT_MESSAGE_CHUNK'}, {type: 'RUN_FINISHED'}]
    expect(await pipe(client, 'whole', Readable.from(run))).toEqual({stopped: false})
    await expect(pipe(client, 'cut', Readable.from(run.slice(0, 2)))).rejects.toThrow('last event')
  })

  test('loses to a writer with the token of another user', async () => {
    const node = await startNodeWithAuth()
    const first = provider()
    watchWarnings()
    const connect = (sub: string): Client => startClient(node, sign({publish: ['**'], manage: ['**']}, {sub}))
    const piped = pipe(connect('ada'), 'answer', first.source)
    first.send('data: a\n\n')
    await until('the first piece', () => getTopic(writer(node), 'answer'))
    expect((await pipe(connect('bob'), 'answer', new Response('data: b\n\n'))).reason).toBe('lost')
    first.cut()
    await expect(piped).rejects.toThrow('terminated')
  })
})

describe('a large piece', () => {
  const values = [{page: 'a'}, {page: TOO_LARGE}, JSON.stringify({page: TOO_LARGE}), {page: 'b'}]
  const part = (client: Client, topic: string, value: string, part: string) =>
    client.publish(topic, value, {headers: {'repl.part': part}})
  const read = async (client: Client, options: HistoryOptions): Promise<unknown[]> => {
    const values: unknown[] = []
    for await (const {value} of history(client, 'answer', options)) values.push(value)
    return values
  }

  test('reaches subscribe and history whole, as the value that was piped', async () => {
    const {url} = await startNode('--auto-create')
    const client = createClient({url})
    await pipe(client, 'answer', Readable.from(values))
    const topics = {answer: z.union([z.object({page: z.string()}), z.string().startsWith('{').endsWith('}'), z.null()])}
    const messages: Message[] = []
    for await (const message of createClient({url, topics}).subscribe('answer', {from: 'earliest'}))
      messages.push(message)
    expect(messages.map(({value, headers}) => [value, headers])).toEqual([...values, null].map((value) => [value, {}]))
    expect(await read(client, {pageSize: 4})).toEqual([...values, null])
    expect(await read(client, {pageSize: 4, reverse: true})).toEqual([...values, null].reverse())
  })

  test('is joined among other topics and messages, and left out while it is unfinished', async () => {
    const client = await connect()
    await part(client, 'answer', 'given up', '1/2')
    await part(client, 'answer', 'a', '1/2')
    await part(client, 'other', 'x', '1/2')
    await client.publish('answer', 'progress')
    await part(client, 'other', 'y', '2/2')
    await part(client, 'answer', 'b', '2/2')
    await part(client, 'answer', 'c', '1/2')
    const seen: unknown[] = []
    const subscription = client.subscribe(['answer', 'other'], ({value}) => seen.push(value), {from: 'earliest'})
    await subscription.ready.finally(subscription.unsubscribe)
    expect(seen).toEqual(['progress', 'xy', 'ab'])
    expect(await read(client, {})).toEqual(['progress', 'ab'])
    expect(await read(client, {reverse: true})).toEqual(['ab', 'progress'])
  })

  test('is reported once if its first parts are gone', async () => {
    const client = await connect()
    await createTopic(client, 'answer', {maxMessages: 5})
    await pipe(client, 'answer', Readable.from([{page: TOO_LARGE}, 'b']))
    const seen: unknown[] = []
    const onError = ({code}: ReplError) => seen.push(code)
    for await (const {value} of client.subscribe('answer', {from: 'earliest', ignoreGaps: true, onError}))
      seen.push(value)
    expect(seen.splice(0)).toEqual(['piece-incomplete', 'b', null])
    expect(await read(client, {onError})).toEqual(['b', null])
    expect(seen).toEqual(['piece-incomplete'])
    const warnings = watchWarnings()
    for (const reverse of [false, true]) {
      expect(await read(client, {reverse})).toEqual(reverse ? [null, 'b'] : ['b', null])
      expect(warnings()).toEqual([expect.stringContaining('piece-incomplete')])
    }
  })

  test("is not joined with another's parts across a gap", async () => {
    const client = await connect()
    await createTopic(client, 'answer', {maxMessages: 3})
    await client.publish('answer', 'first')
    await part(client, 'answer', 'a', '1/2')
    await part(client, 'answer', 'b', '2/2')
    const onError = (error: ReplError): never => {
      throw error
    }
    const messages = history(client, 'answer', {pageSize: 2, ignoreGaps: true, onError})
    await messages.next()
    await part(client, 'answer', 'x', '1/2')
    await part(client, 'answer', 'y', '2/2')
    for (const value of [1, 2]) await client.publish('answer', value)
    await expect(messages.next()).rejects.toThrow('piece-incomplete')
  })
})

describe('response', () => {
  test('relays the text of a value as it was published', async () => {
    const {url} = await startNode('--auto-create')
    const texts = ['1234567890123456789', '{"b":1.0,"1":[1e400,{"value":"\\"},\\u00e4\\\\"}]}', 'false']
    for (const [n, text] of texts.entries()) {
      const body = `{"headers":{"value":"x"},"type":"value","value":${text},"end":${n === 2}}`
      await fetch(`${url}/topics/answer`, {method: 'POST', headers: {'Content-Type': 'application/json'}, body})
    }
    const events = await eventsOf(await response(createClient({url}), 'answer'))
    expect(events).toBe(texts.map((text) => `event: value\ndata: ${text}\n\n`).join(''))
  })

  test("logs what the token function throws, and doesn't tell the reader", async () => {
    const warnings = watchWarnings()
    const client = createClient({url: (await startNode()).url, token: () => Promise.reject(new Error('password=1'))})
    const failed = await response(client, 'answer', {patienceMs: 0})
    expect([failed.status, await failed.json()]).toMatchObject([503, {detail: "The broker can't be reached."}])
    expect(warnings()).toContain('repl: the response of answer was interrupted:')
  })

  test("keeps compression and proxies from holding it back, as a node's stream does", async () => {
    const {url} = await startNode('--auto-create')
    const client = createClient({url})
    await client.publish('answer', null, {end: true})
    const [ours, nodes] = [await response(client, 'answer'), await fetch(`${url}/topics/answer/sse?format=raw`)]
    for (const name of ['Cache-Control', 'X-Accel-Buffering'])
      expect(ours.headers.get(name)).toBe(nodes.headers.get(name))
  })

  test('has nothing of an event whose writer stops among its parts', async () => {
    const {url} = await startNode('--auto-create')
    const client = createClient({url})
    await client.publish('answer', 'half', {headers: {'repl.part': '1/2'}})
    await client.publish('answer', 'stop', {end: true})
    for (const reader of [await response(client, 'answer'), await fetch(`${url}/topics/answer/sse?format=raw`)])
      expect(await eventsOf(reader)).toBe('data: stop\n\n')
  })

  test('ends with an error if no writer comes', async () => {
    const client = await connect()
    const body = JSON.stringify({autoCreate: true, endAfterSeconds: 1})
    await client.request({method: 'PUT', path: '/policies/answer', headers: {'Content-Type': 'application/json'}, body})
    expect(errorOf(await eventsOf(await response(client, 'answer')))).toMatchObject({reason: 'idle'})
  })

  test('ends with an error after a gap or a deletion', async () => {
    const client = await connect()
    await createTopic(client, 'short', {maxMessages: 1})
    for (const end of [false, true]) await client.publish('short', 'piece', {end})
    expect(errorOf(await eventsOf(await response(client, 'short')))).toMatchObject({reason: 'gap'})

    await client.publish('deleted', 'piece')
    const opened = await response(client, 'deleted')
    await deleteTopic(client, 'deleted')
    expect(errorOf(await eventsOf(opened))).toMatchObject({reason: 'deleted'})
  })

  test('resumes when a proxy ends the stream quietly, and reports that it gave up', async () => {
    const server = await MockServer.start()
    server.onRequest = ({response}, count) => {
      if (count > 2) return void response.destroy()
      open(response, message(count))
      response.end()
    }
    const clock = new FakeClock()
    const client = createClient({url: server.url, clock, answerMs: 1e9, keepAliveMs: 1e9})
    // No time passes until the first message: a silent topic would get a second connection.
    const opened = await response(client, 'news')
    let events = ''
    void eventsOf(opened).then((text) => (events = text))
    await until('the end', () => {
      clock.advance(1_000)
      return events
    })
    expect(server.requests[1]?.url.search).toBe('?after=aaaaaaaa-1')
    expect(events).toMatch(/^data: 1\n\ndata: 2\n\nevent: error\n/)
    expect(errorOf(events)).toMatchObject({code: 'stream-interrupted'})
  })

  test('resumes with a new token, also among the parts of an event', async () => {
    const node = await startNodeWithAuth()
    const tokens: string[] = []
    const reader = startClient(node, () => tokens[tokens.push(sign({subscribe: ['answer']})) - 1] ?? '')
    await writer(node).publish('answer', 'a', {headers: {'repl.part': '1/2'}})
    const opened = await response(reader, 'answer')
    await revoke(node, tokens[0] ?? '')
    await until('another token', () => tokens.length > 1)
    await writer(node).publish('answer', 'z', {headers: {'repl.part': '2/2'}})
    await writer(node).publish('answer', {b: 1}, {end: true})
    expect(await eventsOf(opened)).toBe('data: az\n\ndata: {"b":1}\n\n')
  })

  test('has the status of a refusal', async () => {
    const refused = await response(createClient({url: (await startNode()).url}), 'missing')
    expect([refused.status, await refused.json()]).toMatchObject([404, {code: 'topic-not-found'}])
  })

  test('closes its connection when it is aborted or cancelled', async () => {
    const client = await connect()
    await client.publish('answer', 'a')
    const abort = new AbortController()
    const aborted = await response(client, 'answer', {signal: abort.signal})
    await (await response(client, 'answer')).body?.cancel()
    abort.abort(new Error('enough'))
    await expect(aborted.text()).rejects.toThrow('enough')
    await expect(response(client, 'answer', {signal: abort.signal})).rejects.toThrow('enough')
    await until('no stream', async () => (await getTopic(client, 'answer'))?.subscribers === 0)
  })
})

test('a silent response has a heartbeat within the 10 s of Bun, and leaves no timer', async () => {
  const clock = new FakeClock()
  const client = createClient({url: (await startNode('--auto-create')).url, clock})
  await client.publish('answer', 'first')
  const body = (await response(client, 'answer')).body as NonNullable<Response['body']>
  const reader = body.pipeThrough(new TextDecoderStream()).getReader()
  while (!(await reader.read()).value?.includes('first'));
  await until('the stream and its heartbeat', () => clock.timers.join() === '5000,30000')
  clock.advance(5_000)
  expect((await reader.read()).value).toBe(':\n')
  await reader.cancel()
  await untilEqual('no timer', () => clock.timers, [])
})

test('a piece whose retry is refused for its token is not taken for that of another writer', async () => {
  const node = await startNodeWithAuth()
  let posts = 0
  const client = createClient({
    url: node.url,
    token: sign({publish: ['answer'], subscribe: ['answer'], service: true}),
    async fetch(url, init) {
      if (init?.method !== 'POST' || ++posts > 2) return fetch(url, init)
      if (posts === 2) return fetch(url, {...init, headers: {...init.headers, Authorization: 'Bearer wrong'}})
      await fetch(url, init)
      throw new TypeError('the response is lost')
    },
  })
  await expect(pipe(client, 'answer', new Response('data: a\n\n'))).rejects.toMatchObject({code: 'invalid-token'})
  expect(await stored(client)).toMatchObject([{value: 'a'}, {headers: {'repl.end': 'failed'}}])
})

test.each([1, Infinity])(
  "a stored piece whose retries get a proxy's 413 (%d) is not another writer's",
  async (count) => {
    let posts = 0
    const client = createClient({
      url: (await startNode('--auto-create')).url,
      async fetch(url, init) {
        if (`${init?.body}`.length < 2_000 || posts++ > count) return fetch(url, init)
        if (posts > 1) return new Response('', {status: 413})
        await fetch(url, init)
        throw new TypeError('the response is lost')
      },
    })
    const source = new Response(`data: ${'a'.repeat(2_000)}\n\n`)
    await expect(pipe(client, 'answer', source)).rejects.toMatchObject({status: 413})
  },
)

test('with lingerMs, pieces wait for each other, but not beyond the end of their source', async () => {
  const spy = vi.fn(fetch)
  const client = createClient({url: (await startNode('--auto-create')).url, fetch: spy})
  async function* model(): AsyncGenerator<number> {
    for (let n = 0; n < 5; n++) yield await new Promise<number>((resolve) => setTimeout(resolve, 40, n))
  }
  await pipe(client, 'answer', model(), {lingerMs: 3_600_000})
  expect(spy.mock.calls.filter(([, init]) => init?.method === 'POST')).toHaveLength(2)
  expect((await stored(client)).map(({value}) => value)).toEqual([0, 1, 2, 3, 4, null])
})
