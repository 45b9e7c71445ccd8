import type {Random} from './random.js'

/** What stays the same during a run. */
export interface Settings {
  /** Whether anything but latency may hinder the client. Deadlines apply only until that happens. */
  readonly hasFaults: boolean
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
  /** Who owns the stream that the application's tabs share. With `none`, there is one ordinary client. */
  readonly hub: 'none' | 'tab' | 'worker'
  /** With `tokenFor`, a token allows only the topics that the client has asked for. */
  readonly token: 'constant' | 'function' | 'tokenFor'
  /** The lifetime of a fetched token. */
  readonly tokenSeconds: number
  /** The length of the backend's messages. A few long ones make the client skip ahead of a replay. */
  readonly messageChars: number
  /** How far the device's clock is ahead. */
  readonly skewMs: number
  readonly ending: 'close' | 'close early' | 'unsubscribe'
}

export function drawSettings(random: Random): Settings {
  const runtime = random.pick(['server', 'same-origin page', 'cross-origin page', 'cross-origin page'])
  const hasFaults = !random.oneIn(3)
  const hasTabs = runtime !== 'server' && random.fraction() < (hasFaults ? 0.3 : 0.6)
  return {
    hasFaults,
    latencyMs: random.pick([1, 10, 40, 150, 400]),
    runtime,
    hasCorsOnErrors: random.oneIn(4),
    connections: runtime === 'server' || !hasFaults ? Infinity : random.pick([2, 3, 6, Infinity, Infinity]),
    transport: random.oneIn(5) ? random.pick(['polling', hasFaults ? 'buffered' : 'stream']) : 'stream',
    streamPerSubscription: runtime === 'server' && random.oneIn(5),
    hub: hasTabs ? random.pick(['tab', 'worker']) : 'none',
    token: random.oneIn(10) ? 'constant' : random.pick(['function', 'tokenFor']),
    tokenSeconds: random.pick([30, 3_600, 3_600]),
    messageChars: random.oneIn(8) ? 17_000 : 4,
    skewMs: random.pick([0, 0, -86_400_000, 86_400_000]),
    ending: random.pick(['close', 'close', 'close', 'close early', 'unsubscribe']),
  }
}
