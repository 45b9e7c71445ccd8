import {RefusedError, ReplError, UnavailableError} from '../basics/error.js'
import {isCrossOrigin, pageOrigin} from '../basics/origin.js'
import {avoidOldConnections} from '../basics/runtime.js'
import {abortable, throwIfAborted, within} from '../basics/signal.js'
import type {Cluster} from '../protocol/message.js'
import {send, unavailable, type Failure} from './http.js'
import type {Node} from './nodes.js'
import {decide, isAboutToken, isExpiry, type RequestKind} from './policy.js'
import {createRenewal, type RenewalOptions} from './renewal.js'
import type {RequestContext} from './request-context.js'

/** What is known about the cause of the last failure, mostly from a test request (probe) to the same address. */
export interface Diagnosis {
  readonly url: string
  /** The gateway's rejection, if it answers all requests with 401 or 403 although the `token` function works. */
  readonly denial?: RefusedError | undefined
  /** Whether this request keeps failing while others reach the broker. */
  readonly isRejected?: boolean
  /** The broker's rejection, if the application keeps returning an expired token. */
  readonly expiry?: RefusedError | undefined
}

/** An operation that is tried at one node after another. */
export interface Operation<T> extends RenewalOptions {
  /** Makes one attempt. Call `markHealthy` once the node has proved to work, even if the attempt fails later. */
  attempt(url: string, token: string | undefined, markHealthy: () => void): Promise<T>
  /** Waits before the next attempt; `error` is why the last one failed. Throws to give up. */
  pause(ms: number, error: UnavailableError, diagnosis?: Diagnosis): Promise<void>
  /** The outcome of a first attempt that was made elsewhere. */
  readonly failure?: Failure | undefined
  /** Nodes to try first. */
  nextNodes?(): readonly string[]
  /** The kind of request that the last attempt has sent. Streams don't have this method. */
  kind?(): RequestKind
  /** Called before the operation fails because of its body, so that the caller can split a batch and try the halves. */
  onContentRejected?(error: UnavailableError): void
}

/**
 * Retries until an attempt succeeds, and carries out what {@link decide} says after each failure.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws {UnavailableError} Retrying doesn't help, and a browser hides why.
 * @throws What `pause` throws, or the signal's reason.
 */
export async function retry<T>(context: RequestContext, operation: Operation<T>): Promise<T> {
  const {nodes, tokens, states, clock, backoffMs, timeoutMs, wakeups} = context
  const {attempt, pause, nextNodes, kind, signal} = operation
  const isRequest = !!kind
  const limit = (lookup: Promise<void>): Promise<void> =>
    within(clock, timeoutMs, abortable(signal, lookup), new UnavailableError('no-way', '`url` did not answer'))
  const renewal = createRenewal(context, operation)

  /** The addresses that have failed this operation, and when it may return to each. */
  const tried = new Map<string, number>()
  /** The rejections that were specific to this operation: a test request right afterwards did reach the broker. */
  let confirmed: {url: string; status: number | undefined; at: number}[] = []
  let {failure} = operation
  let failures = 0
  let {interruptions} = wakeups
  /** Whether the token fetch after a gateway's last rejection has failed. */
  let hasTokenFailed = false

  for (;;) {
    let node: Node | undefined
    let token: string | undefined
    let sentAt = 0
    let wasHealthy = false
    let error: UnavailableError
    try {
      throwIfAborted(signal)
      if (failure) {
        node = nodes.at(failure.url)
        throw failure.error
      }

      const chosen = await nodes.choose(nextNodes?.(), {limit, tried, isRequest})
      throwIfAborted(signal)
      token = await tokens.get()
      throwIfAborted(signal)
      node = chosen
      sentAt = clock.now()
      if (/^wss?:/i.test(node.url)) states.warn('`url` must begin with http:// or https://, not ws:// or wss://')

      const markHealthy = (): void => {
        wasHealthy = true
        chosen.silentSince = undefined
        failures = 0
        confirmed = []
        tried.clear()
        renewal.succeeded()

        const isNodeListStale = nodes.succeeded(chosen)
        if (isNodeListStale) void discoverNodes(context, chosen.url, token)
        if (isRequest) {
          for (const failed of nodes.takeDueForCheck()) void checkNode(context, failed, token)
        }
      }
      return await attempt(node.url, token, markHealthy)
    } catch (caught) {
      failure = undefined
      if (node && isRequest && signal?.aborted) noteAbort(context, node, sentAt)
      throwIfAborted(signal)
      if (node) node.silentSince = undefined
      if (caught instanceof UnavailableError) error = caught
      else if (node && caught instanceof ReplError) throw caught
      else error = unavailable(node ? 'unreachable' : 'no-way', node?.url ?? '`token`', caught)
    }

    // After a wake-up, the network may need a moment. Earlier failures must not lengthen the wait for it.
    if (interruptions !== wakeups.interruptions) failures = 0
    interruptions = wakeups.interruptions

    // The application's `url` or `token` has failed, so nothing was sent.
    if (!node) {
      // If the `token` function is in backoff, wait until that ends, so that all operations share one fetch.
      const tokenWaitMs = tokens.retryAt - clock.now()
      await pause(tokenWaitMs > 0 ? tokenWaitMs : backoffMs(failures++), error)
      continue
    }

    const {url} = node
    const {code, status, retryMs} = error
    const probes: boolean[] = []
    const sameStatus = confirmed.filter((rejection) => rejection.status === status)
    const situation = {
      kind: kind?.() ?? 'stream',
      isBrowser: !!pageOrigin(),
      isUnreadable: code === 'unreachable' && !wasHealthy && isCrossOrigin(url),
      hasMetBroker: states.hasMetBroker,
      canRenew: renewal.canRenew(error, token),
      probes,
      rejections: sameStatus.length,
      rejectedMs: sameStatus[0] ? clock.now() - sameStatus[0].at : 0,
    }

    // The probe tests whether other requests reach the broker. It uses `/cursor`, because gateways often exempt health
    // checks from authentication. If CORS hides a stream's error, it uses `/sse`, since a rate limit may apply to that
    // path only. The broker's 400 for the missing topic then counts as reaching it.
    const probePath = !isRequest && situation.isUnreadable ? '/sse' : '/cursor'
    const probe = {path: probePath, expects: 'cursor', cache: 'no-store', signal}
    let decision = decide(error, situation)
    while (decision.action === 'probe') {
      const hasReachedBroker = await send(context, url, token, probe).then(
        () => true,
        (error?: UnavailableError) => !!error?.response?.problem['type'],
      )
      probes.push(hasReachedBroker)
      throwIfAborted(signal)
      situation.hasMetBroker = states.hasMetBroker
      decision = decide(error, situation)
    }

    const {action, failover, newToken} = decision
    const refusal = error.response && new RefusedError(status as number, error.response.problem)
    if (action === 'renew') {
      await renewal.replace(token)
      continue
    }

    const expiryWaitMs = action === 'fail' && isExpiry(error) ? renewal.expiryWaitMs() : undefined
    if (expiryWaitMs !== undefined) {
      const {generation} = tokens
      await pause(expiryWaitMs, unavailable('no-way', '`token`', refusal), {url, expiry: refusal})
      throwIfAborted(signal)
      // Drop the expired token, unless another stream has already requested a new one during the wait.
      if (tokens.generation === generation) tokens.invalidate(token)
      continue
    }

    if (action === 'split' || action === 'abandon') operation.onContentRejected?.(error)
    if (action !== 'retry') throw refusal ?? error

    const isConfirmed = probes.at(-1)
    if (isConfirmed) confirmed.push({url, status, at: clock.now()})
    else confirmed = confirmed.filter((rejection) => rejection.url !== url)

    // A node that has timed out is avoided for the length of a timeout, since trying it again could waste that long.
    if (failover) nodes.failed(node, code === 'timeout' ? timeoutMs : 0)
    // A 429 is no fault of the node, so it is no reason to prefer another one.
    const isLimited = status === 429
    if (!isLimited) tried.set(url, clock.now() + retryMs)

    renewal.reset()
    const renewalFailed =
      newToken &&
      renewal.renew().then(
        () => false,
        () => true,
      )

    const isDenied = isConfirmed === false && isAboutToken(error) && !hasTokenFailed
    // The backoff spreads the clients of a dead node over time.
    const waitMs = Math.max(backoffMs(failures++), isLimited ? retryMs : nodes.waitMs(tried))
    await pause(waitMs, error, {
      url,
      denial: isDenied ? refusal : undefined,
      isRejected: !!isConfirmed && situation.rejections > 0,
    })
    if (renewalFailed) hasTokenFailed = await abortable(signal, renewalFailed)
  }
}

/** An abort is not the node's failure. But if all callers abort before the timeout, their waits must add up. */
function noteAbort({nodes, clock, timeoutMs}: RequestContext, node: Node, sentAt: number): void {
  node.silentSince ??= sentAt
  if (clock.now() - node.silentSince < timeoutMs) return

  node.silentSince = undefined
  nodes.failed(node, timeoutMs)
  avoidOldConnections(node.url)
}

/** Learns the cluster's nodes from one of them. */
async function discoverNodes(context: RequestContext, url: string, token: string | undefined): Promise<void> {
  try {
    const {body} = await send(context, url, token, {path: '/cluster', expects: 'nodes', signal: context.closing.signal})
    context.nodes.learn(body as Cluster)
  } catch {
    // Discovery is optional: the client continues with the addresses that it knows.
  }
}

/** Checks whether a failed node is back, so that no request of the application has to risk a timeout there. */
async function checkNode(context: RequestContext, node: Node, token: string | undefined): Promise<void> {
  const request = {path: '/readyz', expects: 'status', signal: context.closing.signal}
  const response = await send(context, node.url, token, request).catch(() => false)
  context.nodes.checked(node, !!response)
}
