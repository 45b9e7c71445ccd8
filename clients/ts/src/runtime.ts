import {UnavailableError} from './error.js'
import type {StateStore} from './state.js'

/** How many requests Bun's `fetch` runs at once by default. It queues the others without a word. */
const BUN_REQUESTS_MAX = 256

/** How many of them streams leave to other requests. */
const BUN_REQUESTS_SPARE = 6

/** The remedy for subscriptions that get in each other's way. */
export const SEPARATE_STREAMS = ' In a server, set streamPerSubscription.'

interface Runtimes {
  readonly Bun?: {readonly env: Record<string, string | undefined>}
  readonly Deno?: {createHttpClient?(options: {http2: boolean}): {close(): void}}
}

/** The open streams of all clients, since the limits are those of the process. */
let streams = 0

/**
 * In Deno, the connections of streams. Its `fetch` sends everything over one HTTP/2 connection, and queues what exceeds
 * the server's limit for that, such as the 128 streams of nginx.
 */
let client: {close(): void} | undefined

/**
 * Runs a stream so that it can't hold up other requests. `run` gets options for `fetch`.
 *
 * @throws {UnavailableError} The runtime has no room for it.
 */
export async function withRoomForStream(states: StateStore, run: (init?: object) => Promise<void>): Promise<void> {
  const {Bun, Deno} = globalThis as Runtimes
  const max = Number(Bun?.env['BUN_CONFIG_MAX_HTTP_REQUESTS']) || BUN_REQUESTS_MAX
  if (Bun && streams >= Math.max(max - BUN_REQUESTS_SPARE, 1)) {
    const text = `Bun runs ${max} requests at once, so further streams wait: raise BUN_CONFIG_MAX_HTTP_REQUESTS`
    states.warn(text)
    throw new UnavailableError('no-way', text)
  }
  client ??= Deno?.createHttpClient?.({http2: false})
  streams++
  try {
    await run(client && {client})
  } finally {
    if (!--streams) client = void client?.close()
  }
}
