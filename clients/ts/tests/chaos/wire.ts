import {connect, createServer, type Socket} from 'node:net'

import type {Faults} from './faults.js'
import type {Scope} from './scope.js'

/** A slow link passes its bytes in portions of this time. */
const TICK_MS = 200

/** One direction of a connection. */
interface Flow {
  readonly to: Socket
  queued: Buffer
  isEnded: boolean
}

interface Link {
  /** The port that the client has connected to. */
  readonly port: number | undefined
  readonly up: Flow
  readonly down: Flow
  activeAt: number
  /** Whether its last bytes came from the client. */
  awaitsResponse?: boolean
  isForgotten: boolean
}

interface WireOptions {
  /** Where all connections lead. */
  readonly url: string
  readonly addresses: number
  /** Called with all that the client sends, whether or not it gets through. */
  onSent(data: Buffer): void
}

/**
 * The network between a client and `url`, which may be slow or silent, or cut idle connections. All connections share
 * its speed equally. Returns the URLs of its addresses.
 */
export function startWire(scope: Scope, faults: Faults, {url, addresses, onSent}: WireOptions): Promise<string[]> {
  const links = new Set<Link>()
  let lastUsedPort: number | undefined
  let silentPort: number | undefined

  const reachableLinks = (): Link[] => [...links].filter(({port}) => port !== silentPort)

  const close = (link: Link): void => {
    links.delete(link)
    link.up.to.destroy()
    link.down.to.destroy()
  }

  const bytesPerMs = (way: 'up' | 'down'): number => {
    const slow = faults.find('slow')
    return faults.find('silent') ? 0 : slow && [way, 'both'].includes(slow.way) ? slow.kbitPerSecond / 8 : Infinity
  }

  const pass = (way: 'up' | 'down', bytes: number): void => {
    const waiting = reachableLinks().filter(
      (link) => !link.isForgotten && (link[way].queued.length || link[way].isEnded),
    )
    // The shortest first, so that the others get what it leaves of its share.
    waiting.sort((one, other) => one[way].queued.length - other[way].queued.length)
    for (const [n, link] of bytes ? waiting.entries() : []) {
      const flow = link[way]
      const portion = flow.queued.subarray(0, Math.ceil(bytes / (waiting.length - n)))
      bytes -= portion.length
      flow.queued = flow.queued.subarray(portion.length)
      link.activeAt = performance.now()
      link.awaitsResponse = way === 'up'
      lastUsedPort = link.port
      flow.to.write(portion)
      if (!flow.isEnded || flow.queued.length) continue
      flow.isEnded = false
      flow.to.end()
    }
  }

  let tickedAt = performance.now()
  const timer = setInterval(() => {
    const now = performance.now()
    for (const way of ['up', 'down'] as const) pass(way, bytesPerMs(way) * (now - tickedAt))
    tickedAt = now
    if (faults.find('silent')) return
    const idleMs = faults.find('cuts idle connections')?.afterMs ?? Infinity
    for (const link of reachableLinks()) {
      // On a busy machine, the nodes may take longer for every attempt, and no client could make progress.
      const waitsForNode = link.awaitsResponse && !faults.find('holds responses')
      // TCP sends again until it gets an answer, which is a reset. A client that only reads learns nothing.
      if (link.isForgotten && link.up.queued.length) link.down.to.resetAndDestroy()
      else if (!link.isForgotten && !waitsForNode && now - link.activeAt > idleMs) close(link)
    }
  }, TICK_MS)
  scope.defer(() => clearInterval(timer))

  faults.listen((fault, hasBegun) => {
    if (fault.kind === 'silent' && fault.forgets && hasBegun) for (const link of links) link.isForgotten = true
    if (fault.kind === 'address is silent') silentPort = hasBegun ? lastUsedPort : undefined
  })

  const accept = (near: Socket): void => {
    const far = connect({host: '127.0.0.1', port: Number(new URL(url).port), noDelay: true})
    const flowTo = (to: Socket): Flow => ({to, queued: Buffer.alloc(0), isEnded: false})
    const link: Link = {
      port: near.localPort,
      up: flowTo(far),
      down: flowTo(near),
      activeAt: performance.now(),
      isForgotten: false,
    }
    links.add(link)
    const receive = (way: 'up' | 'down', data: Buffer): void => {
      link[way].queued = Buffer.concat([link[way].queued, data])
      if (bytesPerMs(way) === Infinity) pass(way, Infinity)
    }
    near.on('data', onSent).on('data', (data: Buffer) => receive('up', data))
    far.on('data', (data: Buffer) => receive('down', data))
    near.on('error', () => {}).on('close', () => close(link))
    far.on('error', () => {})
    far.on('close', () => {
      link.down.isEnded = true
      receive('down', Buffer.alloc(0))
    })
  }
  return Promise.all(Array.from({length: addresses}, () => scope.serve(createServer({noDelay: true}, accept))))
}
