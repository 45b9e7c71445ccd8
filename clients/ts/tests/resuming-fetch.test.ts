import type {ServerResponse} from 'node:http'
import {Readable} from 'node:stream'

import {describe, expect, onTestFinished, test, vi} from 'vitest'

import {systemClock} from '../src/basics/clock.js'
import {createRuns, resumingFetch, type RunsOptions} from '../src/fetch/index.js'
import {createTopic, pipe, response} from '../src/index.js'
import {connect} from './support/answers.js'
import {bundle} from './support/bundle.js'
import {Chromium, noBrowser} from './support/chromium.js'
import {FakeClock} from './support/clock.js'
import {until} from './support/cluster.js'
import {MockServer, open} from './support/mock-server.js'

const BEGIN = ': repl.begin\n\n'
const END = ': repl.end\n'
const POST = {method: 'POST', body: 'question', headers: {Authorization: 'Bearer a'}}
const user = 'ada'

type Reply = (response: ServerResponse) => unknown

const event = (n: number): string => `id: e-${n}\ndata: ${n}\n\n`
const events = (...numbers: number[]): string => numbers.map(event).join('')

/** A stream that ends normally, whether or not it is complete. */
const ends =
  (text: string): Reply =>
  (response) => {
    open(response, text)
    response.end()
  }
const staysOpen =
  (text: string): Reply =>
  (response) =>
    open(response, text)
const status =
  (code: number, text = ''): Reply =>
  (response) =>
    response.writeHead(code, {'X-Reason': 'test'}).end(text)
const noResponse: Reply = (response) => response.destroy()

/** Starts a route that gives these replies in turn, and then repeats the last one. Retries don't wait. */
async function startRoute(...replies: Reply[]): Promise<MockServer> {
  const random = vi.spyOn(systemClock, 'random').mockReturnValue(0)
  onTestFinished(() => random.mockRestore())

  const route = await MockServer.start()
  route.onRequest = ({response}, count) => replies[Math.min(count, replies.length) - 1]?.(response)
  return route
}

function useFakeClock(): FakeClock {
  const clock = new FakeClock()
  const after = vi.spyOn(systemClock, 'after').mockImplementation((ms, callback) => clock.after(ms, callback))
  onTestFinished(() => after.mockRestore())
  return clock
}

const read = async ({url}: MockServer): Promise<string> => (await resumingFetch(url, POST)).text()

async function readUpTo(body: Response['body'], length: number): Promise<string> {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader()
  let text = ''
  while (text.length < length) {
    const chunk = (await reader?.read())?.value
    if (!chunk) break
    text += chunk
  }

  await reader?.cancel()
  return text.slice(0, length)
}

const requestsOf = ({requests}: MockServer): string[] =>
  requests.map(({request, body}) => `${request.method} ${request.headers['last-event-id'] ?? body}`.trim())

const INTERRUPTION = 'event: error\ndata: {"error":{"code":"stream-interrupted"}}\n\n'
const FAILURE = 'event: error\ndata: {"error":{"code":"topic-incomplete"}}\n\n'

describe('resumingFetch passes on each event once', () => {
  test.for<[string, Reply[], string, string[]]>([
    [
      'from a route that resumes',
      [ends(`${BEGIN}${event(1)}id: e-2\nda`), noResponse, status(502), ends(BEGIN + event(2) + END)],
      events(1, 2),
      ['GET e-1', 'GET e-1', 'GET e-1'],
    ],
    [
      'from a route that replays from the start',
      [ends(BEGIN + events(1, 2)), ends(BEGIN + event(1)), ends(BEGIN + events(1, 2, 3) + END)],
      events(1, 2, 3),
      ['GET e-2', 'GET e-2'],
    ],
    [
      'if equal events have no ids',
      [ends(BEGIN + 'data: a\n\n'.repeat(2)), ends(`${BEGIN + 'data: a\n\n'.repeat(3)}${END}`)],
      'data: a\n\n'.repeat(3),
      ['GET'],
    ],
    [
      'if only some events have ids',
      [ends(`${BEGIN}${event(1)}data: a\n\n`), ends(`data: a\n\n${event(2)}${END}`)],
      `${event(1)}data: a\n\n${event(2)}`,
      ['GET e-1'],
    ],
    [
      'if a proxy ends several responses without a new event',
      [ends(BEGIN + event(1)), ends(BEGIN), ends(BEGIN), ends(BEGIN + event(2) + END)],
      events(1, 2),
      ['GET e-1', 'GET e-1', 'GET e-1'],
    ],
    ['if the first body is empty', [ends(''), ends(BEGIN + event(1) + END)], event(1), ['GET']],
    ['that is empty', [ends('\n\n'), ends('\n'), ends('')], '', ['GET', 'GET']],
    ['if the question is lost', [noResponse, ends(BEGIN + event(1) + END)], event(1), ['POST question']],
    [
      'after an error that asks to resume',
      [ends(event(1) + INTERRUPTION), ends(`${event(2)}:\n`)],
      events(1, 2),
      ['GET e-1'],
    ],
    ['up to a final error', [ends(BEGIN + event(1) + FAILURE)], `${event(1)}${FAILURE}:\n`, []],
    ['from a route that marks no end', [ends('event: a\r\ndata: b\r\n\r\n')], 'event: a\ndata: b\n\n', []],
    [
      'if such a route stops within an event',
      [ends(`${event(1)}data: 2\n`), ends(event(2))],
      events(1, 2),
      ['GET e-1'],
    ],
  ])('%s', async ([, replies, text, retries]) => {
    const route = await startRoute(...replies)
    expect(await read(route)).toBe(text)
    expect(requestsOf(route)).toEqual(['POST question', ...retries])
  })
})

test('a Request is repeated with its body, and resumed with its headers', async () => {
  const route = await startRoute(noResponse, ends(BEGIN + event(1)), ends(END))
  await (await resumingFetch(new Request(route.url, POST))).text()
  expect(requestsOf(route)).toEqual(['POST question', 'POST question', 'GET e-1'])
  expect(route.requests[2]?.request.headers.authorization).toBe('Bearer a')
})

test.for([
  [200, 1],
  [429, 1],
  [500, 1],
  [503, 4],
] as const)('a response with the status %d and no stream reaches the caller unchanged', async ([code, requests]) => {
  const route = await startRoute(status(code, 'No credit'))
  const reply = await resumingFetch(route.url, POST)
  expect([reply.status, reply.headers.get('X-Reason'), await reply.text()]).toEqual([code, 'test', 'No credit'])
  expect(route.requests).toHaveLength(requests)
})

test("a stream has the headers of its first response, and fails with a rejected reconnect's text", async () => {
  const route = await startRoute(ends(BEGIN + event(1)), status(403, 'Signed out'))
  const reply = await resumingFetch(route.url, POST)
  expect(reply.headers.get('Content-Type')).toBe('text/event-stream; charset=utf-8')
  await expect(reply.text()).rejects.toThrow('resume-rejected: status 403 Signed out')
})

test('only attempts without a new event count towards the limit', async () => {
  const progress = Array.from({length: 110}, (_, n) => ends(BEGIN + event(n)))
  const route = await startRoute(...progress, status(502, 'Down'))
  await expect(read(route)).rejects.toThrow(/unreachable: .* status 502 Down/)
  expect(route.requests).toHaveLength(110 + 99)
})

test('an upload has no timeout, but a silent stream is replaced', async () => {
  const route = await startRoute(() => {}, ends(BEGIN + event(2) + END))
  const clock = useFakeClock()
  const opened = resumingFetch(route.url, POST)
  const upload = await until('the upload', () => route.requests[0])
  expect(clock.timers).toEqual([])

  open(upload.response, BEGIN + event(1))
  const reader = (await opened).body?.pipeThrough(new TextDecoderStream()).getReader()
  expect((await reader?.read())?.value).toBe(event(1))
  await until('the timeout', () => clock.timers.join() === '15000')
  clock.advance(15_000)
  await until('the backoff', () => clock.timers.join() === '0')
  clock.advance(0)
  expect((await reader?.read())?.value).toBe(event(2))
  await until('the end of the silent connection', () => upload.response.closed)
})

describe.for(['aborted', 'cancelled'])('a response that is %s', (how) => {
  async function stop(route: MockServer, isReady: () => boolean): Promise<void> {
    const abort = new AbortController()
    const reply = await resumingFetch(route.url, {...POST, signal: abort.signal})
    await until('the moment to stop', isReady)
    if (how === 'cancelled') return reply.body?.cancel()

    abort.abort(new Error('enough'))
    await expect(reply.text()).rejects.toThrow('enough')
  }

  test('closes its connection, and leaves no timer', async () => {
    const route = await startRoute(staysOpen(BEGIN + event(1)))
    const clock = useFakeClock()
    await stop(route, () => true)
    await until('the end of the connection', () => route.requests[0]?.response.closed)
    expect(clock.timers).toEqual([])
  })

  test('gives up a retry that is waiting', async () => {
    const route = await startRoute(ends(BEGIN + event(1)))
    const clock = useFakeClock()
    await stop(route, () => clock.timers.join() === '0')
    await until('no timer', () => clock.timers.length === 0)
    expect(route.requests).toHaveLength(1)
  })
})

test('after the device has slept, `createRuns` does not repeat a request', async () => {
  const date = vi.spyOn(systemClock, 'date').mockReturnValue(0)
  onTestFinished(() => date.mockRestore())
  const route = await startRoute((response) => {
    date.mockReturnValue(2 * 3_600_000)
    response.destroy()
  })

  await expect(createRuns(route.url, {user}).fetch(route.url, POST)).rejects.toThrow('unreachable')
  expect(route.requests).toHaveLength(1)
})

describe('createRuns', () => {
  const ASK = {...POST, body: '{"question":1}'}
  const WHOLE = ends(BEGIN + event(1) + END)
  const UNFINISHED = staysOpen(BEGIN + event(1))
  const post = (body: object): RequestInit => ({...POST, body: JSON.stringify(body)})
  const incomplete = (reason: string): Reply =>
    ends(`event: error\ndata: {"error":{"code":"topic-incomplete","reason":"${reason}"}}\n\n`)

  function createStorage(): NonNullable<RunsOptions<unknown>['storage']> {
    const items = new Map<string, string>()
    return {getItem: (key) => items.get(key) ?? null, setItem: (key, value) => void items.set(key, value)}
  }

  /** Names the ids of the runs A, B and so on. */
  function targetsOf({requests}: MockServer): string[] {
    const ids: string[] = []
    const name = (id: string): string => 'ABC'.charAt(ids.includes(id) ? ids.indexOf(id) : ids.push(id) - 1)
    return requests.map(({request}) => `${request.method} ${request.url?.replace(/[0-9a-f]{32}/, name)}`)
  }

  test('gives each request a run of its own, repeats it through an outage, and hides the ids of events', async () => {
    const route = await startRoute(noResponse, ...Array<Reply>(5).fill(status(502)), WHOLE)
    const runs = createRuns(`${route.url}/answers/?chat=1`, {user})
    expect(await (await runs.fetch(route.url, ASK)).text()).toBe('data: 1\n\n')
    await (await runs.fetch(route.url, ASK)).text()
    expect(targetsOf(route)).toEqual([...Array<string>(7).fill('POST /answers/A?chat=1'), 'POST /answers/B?chat=1'])
  })

  test('repeats a request whose connection is silent', async () => {
    const route = await startRoute(() => {}, WHOLE)
    const clock = useFakeClock()
    const opened = createRuns(route.url, {user}).fetch(route.url, ASK)
    await until('the request', () => route.requests[0])
    clock.advance(15_000 + ASK.body.length)
    await until('the backoff', () => clock.timers.join() === '0')
    clock.advance(0)
    await (await opened).text()
    expect(targetsOf(route)).toEqual(['POST /A', 'POST /A'])
  })

  test('only reads after a reload, rejoins once, and keeps the results of tools for one run', async () => {
    const route = await startRoute(UNFINISHED, WHOLE)
    const storage = createStorage()
    const before = createRuns(route.url, {user, storage})
    await before.rejoin(() => expect.unreachable())
    expect((await before.fetch(route.url)).status).toBe(204)
    await before.fetch(route.url, ASK)
    await before.once('call', () => 'first')

    const after = createRuns(route.url, {user, storage})
    const repeat = vi.fn(async () => (await after.fetch(route.url, ASK)).text())
    await Promise.all([after.rejoin(repeat), after.rejoin(repeat)])
    expect([repeat.mock.calls, after.saved()]).toEqual([[[{question: 1}]], {question: 1}])
    expect(await after.once('call', () => 'second')).toBe('first')

    await repeat()
    expect(await after.once('call', () => 'third')).toBe('third')
    expect(targetsOf(route)).toEqual(['POST /A', 'GET /A', 'POST /B'])
  })

  test("needs a user, and erases another user's run", async () => {
    expect(() => createRuns('/answers', undefined as never)).toThrow('createRuns(url, {user})')
    expect(() => createRuns('/answers', {user: ''})).toThrow(TypeError)
    const route = await startRoute(WHOLE)
    const storage = createStorage()
    await (await createRuns(route.url, {user, storage}).fetch(route.url, ASK)).text()

    await createRuns(route.url, {user: 'bob', storage}).rejoin(() => expect.unreachable())
    expect(storage.getItem(`repl.run:${route.url}`)).toBe('null')
  })

  test('sends a request that it could not save, and forgets the older one', async () => {
    const route = await startRoute(WHOLE, UNFINISHED, status(204))
    const storage = createStorage()
    const setItem = (key: string, value: string): void =>
      value.length > 1_000 ? expect.unreachable('full') : storage.setItem(key, value)
    const runs = createRuns(route.url, {user, storage: {...storage, setItem}})
    await (await runs.fetch(route.url, ASK)).text()

    await runs.fetch(route.url, post({photo: 'x'.repeat(1_000)}))
    await runs.stop()
    expect([runs.saved(), targetsOf(route)]).toEqual([undefined, ['POST /A', 'POST /B', 'POST /B/stop']])
  })

  test('reads a run that has ended from its own copy', async () => {
    const route = await startRoute(WHOLE)
    const storage = createStorage()
    await (await createRuns(route.url, {user, storage}).fetch(route.url, ASK)).text()
    await until('the copy', () => storage.getItem(`repl.run:${route.url}`)?.includes('events'))

    expect(await (await createRuns(route.url, {user, storage}).fetch(route.url)).text()).toBe('data: 1\n\n')
    expect(targetsOf(route)).toEqual(['POST /A'])
  })

  test.each([
    ['expired', status(404)],
    ['trimmed', incomplete('gap')],
    ['forgotten', incomplete('idle')],
  ])('continues no chat without its last run, which is %s', async (_, reply) => {
    const route = await startRoute(UNFINISHED, reply, WHOLE)
    const storage = createStorage()
    const [pay, answer, next] = ['user', 'assistant', 'user'].map((role, id) => ({id: `${id}`, role}))
    await createRuns(route.url, {user, storage}).fetch(route.url, post({messages: [pay]}))

    const runs = createRuns(route.url, {user, storage})
    await expect(runs.fetch(route.url)).rejects.toThrow('run-lost')
    expect(runs.saved()).toBeUndefined()
    await expect(runs.fetch(route.url, post({messages: [pay, next]}))).rejects.toThrow('run-lost')
    await runs.fetch(route.url, post({messages: [pay, answer, next]}))
    expect(targetsOf(route)).toEqual(['POST /A', 'GET /A', 'POST /B'])
  })

  test('gives all answers to one approval the same run, and only reads it once a tab has started it', async () => {
    const route = await startRoute(WHOLE)
    const answer = async (interruptId: string, payload: boolean): Promise<string> =>
      (await createRuns(route.url, {user}).fetch(route.url, post({resume: [{interruptId, payload}]}))).text()
    await answer('pay', true)

    vi.stubGlobal('window', {localStorage: createStorage()})
    onTestFinished(() => void vi.unstubAllGlobals())
    await answer('pay', false)
    await answer('pay', true)
    await answer('other', true)
    expect(targetsOf(route)).toEqual(['POST /A', 'POST /A', 'GET /A', 'POST /B'])
  })

  test("repeats a stop, with the request's headers, and reports its rejection", async () => {
    const route = await startRoute(UNFINISHED, noResponse, status(204), status(401))
    const runs = createRuns(route.url, {user})
    await runs.fetch(route.url, ASK)
    await runs.stop()
    expect(targetsOf(route)).toEqual(['POST /A', 'POST /A/stop', 'POST /A/stop'])
    expect(route.requests[2]?.request.headers.authorization).toBe('Bearer a')
    await expect(runs.stop()).rejects.toThrow('stop-rejected: status 401')
  })
})

test('a run of 20,000 events with ten cuts downloads at most 1.1 times its size', async ({annotate}) => {
  const client = await connect()
  const words = Array.from({length: 20_000}, (_, n) => `word ${n}`)
  await createTopic(client, 'answer', {maxMessages: 100_000})
  await pipe(client, 'answer', Readable.from(words))
  const size = (await (await response(client, 'answer')).arrayBuffer()).byteLength

  const route = await startRoute()
  let downloaded = 0
  route.onRequest = async ({request, response: reply}, count) => {
    const {body} = await response(client, 'answer', {after: request.headers['last-event-id'] as string})
    const sent = await readUpTo(body, count <= 10 ? size / 11 : Infinity)
    downloaded += sent.length
    ends(sent)(reply)
  }

  expect((await read(route)).match(/word \d+/g)).toEqual(words)
  expect(route.requests).toHaveLength(11)
  await annotate(`${downloaded} of ${size} bytes`)
  expect(downloaded).toBeLessThanOrEqual(1.1 * size)
})

test('a page that imports resumingFetch gets nothing of the broker client', async () => {
  // The manifest's field `browser` applies only to the compiled files.
  const modules = (await bundle('dist/fetch/index.js')).match(/(?<=^\/\/ dist\/(?!fetch\/)\w+\/)[\w.-]+(?=\.js$)/gm)
  expect(new Set(modules)).toEqual(
    new Set([
      'clock',
      'error',
      'json',
      'parser',
      'random',
      'runtime.browser',
      'signal',
      'sse',
      'known-options',
      'topic-name',
    ]),
  )
})

test.skipIf(noBrowser)('resumingFetch runs in a browser that lacks what Safari 16 lacks', async () => {
  const script = await bundle('src/fetch/index.ts')
  const route = await startRoute(
    (response) => response.writeHead(200, {'Content-Type': 'text/html'}).end('<link rel="icon" href="data:,">'),
    (response) => response.writeHead(200, {'Content-Type': 'text/javascript'}).end(script),
    ends(BEGIN + event(1)),
    ends(BEGIN + event(2) + END),
  )
  const page = await (await Chromium.start({})).open()
  await page.goto(route.url)

  const text = await page.evaluate(`(async () => {
    delete AbortSignal.any
    delete Promise.withResolvers
    delete ReadableStream.prototype[Symbol.asyncIterator]
    const {resumingFetch} = await import('/fetch.js')
    const reply = await resumingFetch('/run', {method: 'POST', body: 'question', signal: new AbortController().signal})
    return reply.text()
  })()`)
  expect(text).toBe(events(1, 2))
})
