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

await serve({pipe: async () => withPipe, loop: async () => withLoop})
