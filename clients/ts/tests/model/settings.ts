import type {Random} from './random.js'

/** What stays the same during a run. */
export interface Settings {
  /** The shortest time that a packet takes in one direction. */
  readonly latencyMs: number
  readonly runtime: 'server' | 'same-origin page' | 'cross-origin page'
  /** Whether the proxy's error pages have CORS headers. */
  readonly hasCorsOnErrors: boolean
  /** How many connections the browser's other tabs leave to the client. */
  readonly connections: number
  /** With `polling`, the application asks for polls. With `buffered`, the client has to find out that it needs them. */
  readonly transport: 'stream' | 'polling' | 'buffered'
  readonly streamPerSubscription: boolean
  /** With `tokenFor`, a token allows only the topics that the client has asked for. */
  readonly token: 'constant' | 'function' | 'tokenFor'
  /** The lifetime of a fetched token. */
  readonly tokenSeconds: number
  /** How far the device's clock is ahead. */
  readonly skewMs: number
  readonly ending: 'close' | 'close early' | 'unsubscribe'
}

export function drawSettings(random: Random): Settings {
  const runtime = random.pick(['server', 'same-origin page', 'cross-origin page', 'cross-origin page'])
  return {
    latencyMs: random.pick([1, 10, 40, 150, 400]),
    runtime,
    hasCorsOnErrors: random.oneIn(4),
    connections: runtime === 'server' ? Infinity : random.pick([2, 3, 6, Infinity, Infinity]),
    transport: random.oneIn(5) ? random.pick(['polling', 'buffered']) : 'stream',
    streamPerSubscription: runtime === 'server' && random.oneIn(5),
    token: random.oneIn(10) ? 'constant' : random.pick(['function', 'function', 'tokenFor']),
    tokenSeconds: random.pick([30, 3_600, 3_600]),
    skewMs: random.pick([0, 0, -86_400_000, 86_400_000]),
    ending: random.pick(['close', 'close', 'close', 'close early', 'unsubscribe']),
  }
}
