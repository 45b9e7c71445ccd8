import type {Clock} from '../basics/clock.js'
import {UnavailableError} from '../basics/error.js'
import {NODE_LIST_TTL_MS} from '../basics/limits.js'
import {pageOrigin} from '../basics/origin.js'
import type {Cluster, ClusterNode} from '../protocol/message.js'

/** The broker's address, several addresses, or a function that finds them. */
export type UrlSource =
  string | readonly string[] | (() => string | readonly string[] | Promise<string | readonly string[]>)

/** A node that requests can go to. */
export interface Node {
  readonly url: string
  /** Consecutive failures. */
  failures: number
  /** The end of the node's backoff. Until then, other nodes are preferred, and its health is not checked. */
  notBefore: number
  /** Whether a check of its health is in progress. */
  isChecking?: boolean
  /** When the first of the requests was sent that were aborted since the last one got a response or failed. */
  silentSince?: number | undefined
  /** Last known load, see {@link loadOf}. */
  load: number
  /** Whether the cluster last reported it as up, and it accepts new clients. */
  isUp: boolean
}

/** The addresses that have failed one operation, and when it may return to each. */
export type TriedNodes = ReadonlyMap<string, number>

/** The operation for which a node is chosen. */
export interface Choice {
  /** Applies a timeout to the application's `url` function. */
  limit?(lookup: Promise<void>): Promise<void>
  readonly tried?: TriedNodes
  /** Whether the operation is a request rather than a stream. */
  readonly isRequest?: boolean
}

/**
 * The known nodes, and the choice between them. Takes the less loaded of two random ones: clients with the same
 * information must not all pick the same node. A node that fails is avoided for a while, unless there is no other.
 * A node reported as down is still tried if the others fail: the report may be wrong, especially from a node that has
 * just started.
 *
 * Streams spread over all nodes. Requests prefer the configured addresses, since a discovered node may be gone without
 * notice, and they return to a node that has failed only after a check.
 */
export interface Nodes {
  /** The node to try next. */
  choose(preferred?: readonly string[], choice?: Choice): Promise<Node>
  /** The addresses of the known nodes. There are none until `choose` has been called. */
  urls(): string[]
  at(url: string | undefined): Node | undefined
  /** How long an operation has to wait until it may try any node again. */
  waitMs(tried: TriedNodes): number
  /** Records a failure. The node is avoided for at least `avoidMs`, and the list of nodes is out of date. */
  failed(node: Node, avoidMs: number): void
  /** Returns the failed nodes that are due for a health check. The caller must pass each result to `checked`. */
  takeDueForCheck(): Node[]
  checked(node: Node, isBack: boolean): void
  /** Records a success. Returns whether the list of nodes is out of date. */
  succeeded(node: Node): boolean
  /** Marks a node as down, because it has asked its clients to move elsewhere. */
  avoid(url: string): void
  /** Makes every node available at once, for example after a change of network. */
  retryAll(): void
  /**
   * Adopts a node's list of the cluster's members, but only if it contains an address that the client knows. Otherwise
   * the configured addresses belong to a proxy, which must not be bypassed.
   */
  learn(cluster: Cluster): void
}

export function createNodes(source: UrlSource, clock: Clock, backoffMs: (failures: number) => number): Nodes {
  let known: Node[] = []
  /** The addresses from the `url` option. */
  let seeds: string[] = []
  /** Discovered nodes that were started with `--learner`. They may be in a distant region, so they are tried last. */
  let lastResorts: Node[] = []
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
      const urls = [typeof source === 'function' ? await source() : source].flat()
      if (!urls[0]) throw new Error('empty list')
      seeds = urls.map(normalizeUrl)
      setKnown(seeds)
      isResolved = true
    } catch (error) {
      // The error code `no-way` means that no request could be sent at all.
      throw new UnavailableError('no-way', 'no broker address', error)
    }
  }

  const pickRandom = (nodes: readonly Node[]): Node | undefined => nodes[Math.floor(clock.random() * nodes.length)]

  const backOff = (node: Node, avoidMs: number): void => {
    // Failures during a backoff aren't counted, so that many streams that break together count as one failure.
    if (node.notBefore <= clock.now()) node.failures++
    node.notBefore = clock.now() + Math.max(avoidMs, backoffMs(node.failures - 1))
  }

  const isAvailable = ({notBefore}: Node): boolean => notBefore <= clock.now()
  const isConfigured = ({url}: Node): boolean => seeds.includes(url)
  const isRegular = (node: Node): boolean => !lastResorts.includes(node)
  const waitMsAt = ({url}: Node, tried?: TriedNodes): number => Math.max(0, (tried?.get(url) ?? 0) - clock.now())
  const waitMs = (tried?: TriedNodes): number => Math.min(...known.map((node) => waitMsAt(node, tried)))

  return {
    async choose(preferred = [], {limit = (lookup: Promise<void>) => lookup, tried, isRequest} = {}) {
      if (!isResolved) {
        resolving ??= resolveSeeds()
        await limit(resolving).finally(() => (resolving = undefined))
      }
      // All nodes are failing: look up their addresses again next time.
      if (typeof source === 'function' && !known.some(isAvailable)) isResolved = false

      let nodes = known
      /** Narrows the candidates to those that pass a test, unless none does. Earlier tests therefore take priority. */
      const prefer = (test: (node: Node) => unknown): void => {
        if (nodes.some(test)) nodes = nodes.filter(test)
      }
      const isUntried = ({url}: Node): boolean => !tried?.has(url)
      const seemsToWork = (node: Node): boolean => node.isUp && isUntried(node) && !(isRequest && node.failures)

      const shortestWaitMs = waitMs(tried)
      prefer((node) => waitMsAt(node, tried) <= shortestWaitMs)
      if (nodes.some((node) => isRegular(node) && seemsToWork(node))) prefer(isRegular)
      if (isRequest) {
        prefer((node) => isConfigured(node) && seemsToWork(node))
        prefer(seemsToWork)
      }

      const firstAvailableAt = Math.max(clock.now(), Math.min(...nodes.map(({notBefore}) => notBefore)))
      prefer(({notBefore}) => notBefore <= firstAvailableAt)
      prefer(({url}) => preferred.includes(url))
      prefer(({isUp}) => isUp)
      prefer(isUntried)

      const one = pickRandom(nodes) as Node
      const other = pickRandom(nodes.filter((node) => node !== one)) ?? one
      const difference = failurePenalty(other) - failurePenalty(one) || other.load - one.load
      return difference < 0 ? other : one
    },
    urls: () => known.map(({url}) => url),
    at: (url) => known.find((node) => node.url === url),
    waitMs,
    failed(node, avoidMs) {
      staleAt = 0
      backOff(node, avoidMs)
    },
    takeDueForCheck() {
      const due = known.filter(
        (node) => node.failures && !node.isChecking && isAvailable(node) && (node.isUp || isConfigured(node)),
      )
      for (const node of due) node.isChecking = true
      return due
    },
    checked(node, isBack) {
      node.isChecking = false
      if (!isBack) return backOff(node, 0)

      node.failures = 0
      if (!node.isUp) staleAt = 0
    },
    succeeded(node) {
      node.failures = 0
      node.notBefore = 0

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
      const members = new Map(nodes.map((node) => [normalizeUrl(node.clientUrl), node]))
      if (!known.some(({url}) => members.has(url))) return

      setKnown([...seeds, ...members.keys()])
      lastResorts = known.filter((node) => members.get(node.url)?.learner && !isConfigured(node))
      for (const node of known) {
        const member = members.get(node.url)
        node.load = member ? loadOf(member) : 0
        node.isUp = member?.state === 'up'
        if (node.isUp && failurePenalty(node)) node.failures = 1
      }
    },
  }
}

/**
 * A penalty for repeated failures. It takes priority over the load, because a dead node's last known load stays low,
 * and would always beat that of a busy node that works.
 */
function failurePenalty({failures}: Node): number {
  return failures > 1 ? failures : 0
}

/** Ranks a node's load as the broker does: by CPU usage in steps of a sixth, and then by connections per core. */
function loadOf({cpu = 0, cores, connections}: ClusterNode): number {
  return Math.round(cpu * 6) * 1e6 + connections / (cores || 1)
}

/** Removes trailing slashes. `/` is the page's own origin. */
function normalizeUrl(url: string): string {
  return url.replace(/\/+$/, '') || (pageOrigin() ?? '')
}
