// A backend whose connections die. Its arguments are the broker's URL and a variant. It prints `ready`, waits for a line
// of input, and prints what it has observed once it has recovered.
import {subscribe} from 'node:diagnostics_channel'
import {once} from 'node:events'
import process from 'node:process'

import {createRuns, resumingFetch} from '../../src/fetch/index.js'
import {createClient, publishAll} from '../../src/index.js'

const GLOBAL_DISPATCHER = Symbol.for('undici.globalDispatcher.2')
const TOPICS = ['a', 'b', 'c', 'd']
const [url = '', variant = ''] = process.argv.slice(2)

const {Deno} = globalThis as {Deno?: {createHttpClient(options: object): object}}
const ownClient = variant === 'denoClient' ? Deno?.createHttpClient({http2: false}) : undefined
let ownRequests = 0

// Counts the requests that fail although they were sent after a timeout.
let hasTimedOut = false
let failuresAfterTimeout = 0
const nativeFetch = globalThis.fetch
globalThis.fetch = (input, init) => {
  if (ownClient && Object(init).client === ownClient) ownRequests++
  const isAfterTimeout = hasTimedOut
  init?.signal?.addEventListener('abort', () => (hasTimedOut = true))
  const response = nativeFetch(input, init)
  response.catch(() => isAfterTimeout && failuresAfterTimeout++)
  return response
}

const fetches: Record<string, typeof fetch> = {
  // Like the `fetch` of Next.js, it is asynchronous, and copies the options.
  wrapper: async (input, init) => fetch(await Promise.resolve(input), {...init}),
  dispatcher: (input, init) => fetch(input, {dispatcher: ownDispatcher, ...init} as RequestInit),
}

// Node.js creates the global dispatcher when it loads `fetch`.
new Headers()
const globalDispatcher = Reflect.get(globalThis, GLOBAL_DISPATCHER)
const ownDispatcher = {
  dispatch(options: {method: string}, handler: unknown) {
    if (options.method === 'POST') ownRequests++
    return globalDispatcher.dispatch({...options, allowH2: false}, handler)
  },
}

// The timeout is longer than the 4 s for which Node.js keeps idle connections, as the default is.
const custom = fetches[variant]
const client = createClient({url, answerMs: 5_000, keepAliveMs: 2_500, ...(custom && {fetch: custom})})

// Concurrent requests leave several connections in the pool. Calls of `publish` would be combined into one request.
await Promise.all(TOPICS.map((topic) => publishAll(client, [{topic, value: 'before'}])))
const stream = variant === 'stream' ? client.subscribe('news') : undefined
await stream?.ready
// The raw stream of the node serves as the application's route.
const route = `${url}/topics/news/sse?format=raw`
const options = ownClient && ({client: ownClient} as RequestInit)
const resuming = variant === 'resumingFetch' || ownClient ? await resumingFetch(route, options) : undefined
console.log('ready')
await once(process.stdin, 'data')

if (stream) await stream[Symbol.asyncIterator]().next()
if (resuming) {
  await readMissed(resuming)
  // A first request has no timeout, so it would hang on a dead connection.
  await readMissed(await resumingFetch(route, options))
}
// Any response ends the attempts, also the node's 404.
if (variant === 'createRuns') await createRuns(`${url}/answers`, {user: 'ada'}).fetch(url, {method: 'POST', body: '{}'})
for (const topic of TOPICS) await client.publish(topic, 'after')

// The application makes a request of its own to another address while the client is making one.
let ownProtocol: string | undefined
if (variant === 'wrapper') {
  subscribe('undici:client:sendHeaders', (event) => {
    const {request, socket} = event as {request: {path: string}; socket: {alpnProtocol: string}}
    if (request.path === '/own') ownProtocol = socket.alpnProtocol
  })
  await Promise.all([client.request({path: '/cursor'}), fetch(`${process.env['OTHER_URL']}/own`)])
}

const hasSameDispatcher = Reflect.get(globalThis, GLOBAL_DISPATCHER) === globalDispatcher
console.log(JSON.stringify({hasTimedOut, failuresAfterTimeout, ownRequests, ownProtocol, hasSameDispatcher}))
process.exit()

/** Reads up to the message that was published during the silence. */
async function readMissed({body}: Response): Promise<void> {
  const reader = (body as ReadableStream<BufferSource>).pipeThrough(new TextDecoderStream()).getReader()
  let text = ''
  while (!text.includes('missed')) {
    const {done, value} = await reader.read()
    if (done) throw new Error(`the stream has ended: ${text}`)
    text += value
  }
}
