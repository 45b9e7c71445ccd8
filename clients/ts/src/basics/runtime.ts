import {UnavailableError} from './error.js'

export {avoidOldConnections, withLiveConnections} from './dead-connections.js'
export {isPlainData} from './plain-data.js'

/** How many requests Bun's `fetch` runs at once by default. It silently queues the others. */
const BUN_REQUESTS_MAX = 256

/** How many of Bun's concurrent requests are reserved for requests other than streams. */
const BUN_REQUESTS_SPARE = 6

/** Advice that is appended to warnings about subscriptions that don't work well on one stream. */
export const SEPARATE_STREAMS = ' In a server, set streamPerSubscription.'

interface Runtimes {
  readonly Bun?: {readonly env: Record<string, string | undefined>}
  readonly Deno?: {createHttpClient?(options: {http2: boolean}): {close(): void}}
}

/** The open streams of all clients, since the limits are those of the process. */
let streams = 0

/**
 * The HTTP/1.1 client for streams in Deno. Deno's default client sends everything over one HTTP/2 connection, and
 * queues the requests beyond the server's limit, such as the 128 of nginx.
 */
let client: {close(): void} | undefined

/**
 * Runs a stream without exhausting Bun's or Deno's limit on concurrent requests, which would block publishes. `run`
 * gets extra options to pass to `fetch`.
 *
 * @throws {UnavailableError} The runtime allows no more concurrent requests.
 */
export async function withRoomForStream(
  warn: (text: string) => void,
  run: (init?: object) => Promise<void>,
): Promise<void> {
  const {Bun, Deno} = globalThis as Runtimes
  const max = Number(Bun?.env['BUN_CONFIG_MAX_HTTP_REQUESTS']) || BUN_REQUESTS_MAX
  if (Bun && streams >= Math.max(max - BUN_REQUESTS_SPARE, 1)) {
    const text = `Bun runs ${max} requests at once, so further streams wait: raise BUN_CONFIG_MAX_HTTP_REQUESTS`
    warn(text)
    throw new UnavailableError('no-way', text)
  }

  client ??= Deno?.createHttpClient?.({http2: false})
  streams++
  try {
    await run(client && {client})
  } finally {
    streams--
    if (streams === 0) {
      client?.close()
      client = undefined
    }
  }
}
