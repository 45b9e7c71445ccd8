// What the released commit a54dd2e7 added to the client. It is held as in `released.test.ts`, and never changes either.

import {expect, onTestFinished, test, vi} from 'vitest'

import {resumingFetch} from '../src/fetch/index.js'
import * as repl from '../src/index.js'

const implement = <Type>(value: Type): Type => value

/** Takes a value for each of these members of a type. Fails if one is missing, required, or takes less. */
const optional = <Type, Member extends keyof Type>(
  ...values: (object extends Pick<Type, Member> ? Pick<Type, Member> : never)[]
): unknown => values

const FIRST_EVENT = 'id: 00000001-1\ndata: "first"\n\n'

const eventStream = (body: BodyInit): Response => new Response(body, {headers: {'Content-Type': 'text/event-stream'}})

/** A stream whose connection breaks after its first event. */
function brokenStream(): Response {
  const chunks = [new TextEncoder().encode(FIRST_EVENT)]
  const pull = (controller: ReadableStreamDefaultController): void =>
    chunks.length > 0 ? controller.enqueue(chunks.pop()) : controller.error(new TypeError('terminated'))
  return eventStream(new ReadableStream({pull}, {highWaterMark: 0}))
}

/** Answers the requests of the global `fetch` in turn, and returns the list to which it adds them. */
function respondWith(...responses: Response[]): Request[] {
  const requests: Request[] = []
  vi.stubGlobal('fetch', (input: RequestInfo, init?: RequestInit) => {
    requests.push(new Request(input, init))
    return Promise.resolve(responses.shift())
  })
  onTestFinished(() => void vi.unstubAllGlobals())
  return requests
}

test('`resumingFetch` continues a broken stream with GET and `Last-Event-ID`, as in a54dd2e7', async () => {
  const requests = respondWith(brokenStream(), eventStream('id: 00000001-2\ndata: "second"\n\n'))

  const response = await resumingFetch('http://app.invalid/runs/1', {method: 'POST', body: '{}'})

  expect((await response.text()).match(/^data: .*/gm)).toEqual(['data: "first"', 'data: "second"'])
  expect(requests.map(({method, url, headers}) => [method, url, headers.get('Last-Event-ID')])).toEqual([
    ['POST', 'http://app.invalid/runs/1', null],
    ['GET', 'http://app.invalid/runs/1', '00000001-1'],
  ])
})

test('the body of `resumingFetch` fails with `resume-rejected` if a reconnect is refused, as in a54dd2e7', async () => {
  respondWith(brokenStream(), new Response('Sign in', {status: 401}))

  const response = await resumingFetch('http://app.invalid/runs/1')

  await expect(response.text()).rejects.toMatchObject({code: 'resume-rejected'})
})

test('`response` answers 400 if `after` is no event id, as in a54dd2e7', async () => {
  const client = repl.createClient({url: 'http://broker.invalid', fetch: () => Promise.reject(new Error('no request'))})
  onTestFinished(() => client.close())

  expect((await repl.response(client, 'answer', {after: 'no id'})).status).toBe(400)
})

// New functions

implement<(input: RequestInfo | URL, init?: RequestInit) => Promise<Response>>(resumingFetch)
implement<typeof fetch>(resumingFetch)

// New members of older types

optional<repl.ResponseOptions, 'after'>({after: '00000001-1'}, {after: null}, {after: undefined})
