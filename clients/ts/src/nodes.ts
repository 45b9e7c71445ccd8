import type {Clock} from './clock.js'
import {UnavailableError} from './error.js'
import type {Cluster, ClusterNode} from './message.js'

/** The broker's address, several addresses, or a function that finds them. */
export type UrlSource =
  string | readonly string[] | (() => string | readonly string[] | Promise<string | readonly string[]>)

/** A node that requests can go to. */
export interface Node {
  readonly url: string
  /** Consecutive failures. */
  failures: number
  /** Not tried before this time. */
  notBefore: number
  /** Its last failure, for those who wait without an attempt of their own. */
  error?: UnavailableError
  /** Last known load, see {@link loadOf}. */
  load: number
  /** Whether the cluster last reported it as up, and it accepts new clients. */
  isUp: boolean
}

/**
 * The known nodes, and the choice between them. Takes the less loaded of two random ones: clients with the same
 * information must not all pick the same node. A node that fails is avoided for a while. A node reported as down is a
 * last resort: the report may be wrong, especially from a node that has just started.
 */
export interface Nodes {
  /**
   * The node to try next. If all are in backoff, the one whose backoff ends first. `limit` bounds the wait for the
   * application's function.
   */
  choose(preferred?: readonly string[], limit?: (lookup: Promise<void>) => Promise<void>): Promise<Node>
  /** Records a failure. The node is not tried again for at least `retryMs`. */
  failed(node: Node, retryMs: number): void
  /** Records a success. Returns whether the list of nodes is out of date. */
  succeeded(node: Node): boolean
  /** The node asks its clients to move elsewhere. */
  avoid(url: string): void
  /** Makes every node available at once, for example after a change of network. */
  retryAll(): void
  /**
   * Adopts a node's view of the cluster. Addresses of nodes are used only if a configured address is among them.
   * Otherwise the configured ones lead to a proxy, which must not be bypassed.
   */
  learn(cluster: Cluster): void
}

/** How long the list of nodes counts as fresh while nothing fails. */
const NODE_LIST_TTL_MS = 5 * 60_000

export function createNodes(source: UrlSource, clock: Clock, backoffMs: (failures: number) => number): Nodes {
  let known: Node[] = []
  let seeds: string[] = []
  let isResolved = false
  let resolving: Promise<void> | undefined
  /** When the list of nodes becomes out of date. */
  let staleAt = 0

  const setKnown = (urls: readonly string[]): void => {
    known = [...new Set(urls)].map(
      (url) => known.find((node) => node.url === url) ?? {url, failures: 0, notBefore: 0, load: 0, isUp: true},
    )
  }

  const resolveSeeds = async (): Promise<void> => {
    try {
      seeds = [typeof source === 'function' ? await source() : source].flat().map(normalizeUrl)
      if (!seeds[0]) throw new Error('empty list')
      setKnown(seeds)
      isResolved = true
    } catch (error) {
      // `no-way`: a request can't even be attempted.
      throw new UnavailableError('no-way', 'no broker address', error)
    }
  }

  const pickRandom = (nodes: readonly Node[]): Node | undefined => nodes[Math.floor(clock.random() * nodes.length)]

  return {
    async choose(preferred = [], limit = (lookup) => lookup) {
      if (!isResolved) await limit((resolving ??= resolveSeeds())).finally(() => (resolving = undefined))
      const available = known.filter(({notBefore}) => notBefore <= clock.now())
      const wanted = available.filter(({url}) => preferred.includes(url))
      const up = available.filter(({isUp}) => isUp)
      const nodes = [wanted, up].find(([first]) => first) ?? available
      const one = pickRandom(nodes)
      if (one) {
        const other = pickRandom(nodes.filter((node) => node !== one)) ?? one
        return (distrust(other) - distrust(one) || other.load - one.load) < 0 ? other : one
      }
      // All nodes are failing: look up their addresses again next time.
      if (typeof source === 'function') isResolved = false
      return known.reduce((first, node) => (node.notBefore < first.notBefore ? node : first))
    },
    failed(node, retryMs) {
      // A thousand streams that break together are one failure.
      if (node.notBefore <= clock.now()) node.failures++
      node.notBefore = clock.now() + Math.max(retryMs, backoffMs(node.failures - 1))
    },
    succeeded(node) {
      node.failures = node.notBefore = 0
      const isStale = staleAt <= clock.now()
      if (isStale) staleAt = clock.now() + NODE_LIST_TTL_MS
      return isStale
    },
    avoid(url) {
      staleAt = 0
      for (const node of known) if (node.url === url) node.isUp = false
    },
    retryAll() {
      for (const node of known) node.notBefore = 0
    },
    learn({nodes}) {
      const members = nodes.map((node) => ({url: normalizeUrl(node.clientUrl), state: node.state, load: loadOf(node)}))
      if (!members.some(({url}) => seeds.includes(url))) return
      setKnown([...seeds, ...members.map(({url}) => url)])
      for (const node of known) {
        const member = members.find(({url}) => url === node.url)
        node.load = member?.load ?? 0
        node.isUp = member?.state === 'up'
        if (node.isUp && distrust(node)) node.failures = 1
      }
    },
  }
}

/** Counts before the load: the last known load of a dead node stays low, and the busiest node is never chosen by load. */
function distrust({failures}: Node): number {
  return failures > 1 ? failures : 0
}

/** The same order that the nodes use: CPU usage in steps of a sixth, then connections per core. */
function loadOf({cpu = 0, cores, connections}: ClusterNode): number {
  return Math.round(cpu * 6) * 1e6 + connections / (cores || 1)
}

function normalizeUrl(url: string): string {
  return url.replace(/\/+$/, '')
}
