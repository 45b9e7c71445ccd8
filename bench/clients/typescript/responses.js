import {once} from 'node:events'
import {Agent, request} from 'node:http'
import {text} from 'node:stream/consumers'
import {setTimeout as sleep} from 'node:timers/promises'

import {concurrently, repl, serve, settings} from './worker.js'

const {url, responses, tokens, intervalMs, spreadMs} = settings
const client = repl.createClient({url})

/**
 * Yields the tokens of a response on schedule. Each says when it was due, on the system's monotonic clock.
 * @param {number} response
 */
async function* model(response) {
  const startMs = nowMs() + (spreadMs * response) / responses
  for (let n = 0; n < tokens; n++) {
    const due = Math.round(startMs + n * intervalMs)
    const waitMs = Math.ceil(due - nowMs())
    if (waitMs > 0) await sleep(waitMs)
    yield {id: 'chat-1', object: 'chunk', due, choices: [{index: 0, delta: {content: ' word'}}]}
  }
}

const clockOffsetMs = Number(process.hrtime.bigint()) / 1e6 - performance.now()
const nowMs = () => clockOffsetMs + performance.now()

/** @param {string} name */
async function withPipe(name) {
  await concurrently(responses, (n) => repl.pipe(client, `${name}:${n}`, model(n)))
}

/** @param {string} name */
async function withLoop(name) {
  /** @type {{topic: string, value: unknown, end?: boolean}[]} */
  const waiting = []
  let isOver = false
  concurrently(responses, async (n) => {
    for await (const value of model(n)) waiting.push({topic: `${name}:${n}`, value})
    waiting.push({topic: `${name}:${n}`, value: null, end: true})
  }).then(() => (isOver = true))

  while (!isOver || waiting.length > 0) await Promise.all([repl.publishAll(client, waiting.splice(0, 1000)), sleep(30)])
}

const agent = new Agent({keepAlive: true})

/**
 * Sends the requests of 0.9.0's `pipe` for a fraction of its CPU time, so that one process keeps up with the model: a
 * response has one request in flight, which leaves 30 ms after its first token.
 * @param {string} name
 */
async function withOwnRequests(name) {
  await concurrently(responses, async (n) => {
    /** @type {string[]} */
    const waiting = []
    let [added, sent] = [0, 0]
    let sending = Promise.resolve()

    /** @param {object} message */
    const add = (message) => waiting.push(JSON.stringify({...message, key: `piece-${++added}`}))
    const send = async () => {
      const lines = waiting.splice(0)
      const headers = {'Content-Type': 'application/x-ndjson'}
      const post = request(`${url}/topics/${name}:${n}?writerSeq=${sent + 1}`, {method: 'POST', headers, agent})
      const [response] = await once(post.end(lines.join('\n')), 'response')
      await text(response)
      sent += lines.length
    }

    for await (const value of model(n)) {
      if (add({value}) === 1) sending = Promise.all([sending, sleep(30)]).then(send)
    }
    await sending
    add({value: null, end: true})
    await send()
  })
}

await serve({pipe: async () => withPipe, loop: async () => withLoop, 'own-requests': async () => withOwnRequests})
