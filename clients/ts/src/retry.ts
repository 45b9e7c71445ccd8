import type {Context} from './context.js'
import {RefusedError, ReplError, UnavailableError} from './error.js'
import {send, unavailable} from './http.js'
import type {Cluster} from './message.js'
import type {Node} from './nodes.js'
import {isCrossOrigin, pageOrigin} from './origin.js'
import {decide, isAboutToken, isExpiry, type Decision, type RequestKind} from './policy.js'
import {createRenewal, type RenewalOptions} from './renewal.js'
import {abortable, throwIfAborted, within} from './signal.js'

/** What the probe has found out about the last failure. */
export interface Diagnosis {
  readonly url: string
  /** Set if a gateway answers everything with 401 or 403, although the `token` function works. It has the gateway's code. */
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
  /** Nodes to try first. */
  nextNodes?(): readonly string[]
  /** What the last attempt has sent. Without it, the operation is a stream. */
  kind?(): RequestKind
  /** Called before giving up, if the content is the cause: a batch is to be split, or its one message is abandoned. */
  onContentRejected?(error: UnavailableError): void
}

/**
 * Retries until an attempt succeeds, and carries out what {@link decide} says after each failure.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws {UnavailableError} Retrying doesn't help, and a browser hides why.
 * @throws What `pause` throws, or the signal's reason.
 */
export async function retry<T>(context: Context, operation: Operation<T>): Promise<T> {
  const {nodes, tokens, states, clock, backoffMs, timeoutMs} = context
  const {attempt, pause, nextNodes, kind, signal} = operation
  const limit = (lookup: Promise<void>): Promise<void> =>
    within(clock, timeoutMs, abortable(signal, lookup), new UnavailableError('no-way', '`url` did not answer'))
  const renewal = createRenewal(context, operation)
  /** The addresses that have failed this operation, and when it may return to each. */
  const tried = new Map<string, number>()
  /** The rejections that a probe has confirmed. */
  let confirmed: {url: string; status: number | undefined; at: number}[] = []
  let failures = 0
  /** Whether the last attempt to fetch a token for a gateway has failed. */
  let hasTokenFailed = false
  for (;;) {
    let node: Node | undefined
    let token: string | undefined
    let wasHealthy = false
    let error: UnavailableError
    try {
      throwIfAborted(signal)
      const chosen = await nodes.choose(nextNodes?.(), {limit, tried, isRequest: !!kind})
      throwIfAborted(signal)
      token = await tokens.get()
      throwIfAborted(signal)
      node = chosen
      return await attempt(node.url, token, () => {
        wasHealthy = true
        failures = 0
        confirmed = []
        tried.clear()
        renewal.succeeded()
        if (nodes.succeeded(chosen)) void discoverNodes(context, chosen.url, token)
        if (kind) for (const failed of nodes.takeDueForCheck()) void checkNode(context, failed, token)
      })
    } catch (caught) {
      // An abort is not the node's failure.
      throwIfAborted(signal)
      if (caught instanceof UnavailableError) error = caught
      else if (node && caught instanceof ReplError) throw caught
      else error = unavailable(node ? 'unreachable' : 'no-way', node?.url ?? '`token`', caught)
    }
    // The application's `url` or `token` has failed, so nothing was sent.
    if (!node) {
      // All operations follow the backoff of the token route, so that they share its next fetch.
      const tokenWaitMs = tokens.retryAt - clock.now()
      await pause(tokenWaitMs > 0 ? tokenWaitMs : backoffMs(failures++), error)
      continue
    }

    const {url} = node
    const {code, status, retryMs} = error
    const probes: boolean[] = []
    const alike = confirmed.filter((rejection) => rejection.status === status)
    const situation = {
      kind: kind?.() ?? 'stream',
      isBrowser: !!pageOrigin(),
      isUnreadable: code === 'unreachable' && !wasHealthy && isCrossOrigin(url),
      hasMetBroker: states.hasMetBroker,
      canRenew: renewal.canRenew(error, token),
      probes,
      rejections: alike.length,
      rejectedMs: alike[0] ? clock.now() - alike[0].at : 0,
    }
    // Gateways often let health checks pass without credentials, so the probe is none. An unreadable error may be a rate
    // limit on all streams, which only their own route shows. There, the broker answers that a topic is missing.
    const probePath = !kind && situation.isUnreadable ? '/sse' : '/cursor'
    const probe = {path: probePath, expects: 'cursor', cache: 'no-store', signal}
    let decision: Decision
    while ((decision = decide(error, situation)).action === 'probe') {
      const hasReachedBroker = await send(context, url, token, probe).then(
        () => true,
        (error?: UnavailableError) => !!error?.response?.problem['type'],
      )
      probes.push(hasReachedBroker)
      throwIfAborted(signal)
      situation.hasMetBroker = states.hasMetBroker
    }
    const {action, failover, newToken} = decision
    const refusal = error.response && new RefusedError(status as number, error.response.problem)
    if (action === 'renew') {
      await renewal.replace(token)
      continue
    }

    const expiryWaitMs = action === 'fail' && refusal && isExpiry(refusal) ? renewal.expiryWaitMs() : undefined
    if (expiryWaitMs !== undefined) {
      const {generation} = tokens
      await pause(expiryWaitMs, unavailable('no-way', '`token`', refusal), {url, expiry: refusal})
      throwIfAborted(signal)
      // Streams that wait at the same time share a fetch.
      if (tokens.generation === generation) tokens.invalidate(token)
      continue
    }

    if (action === 'split' || action === 'abandon') operation.onContentRejected?.(error)
    if (action !== 'retry') throw refusal ?? error

    const isConfirmed = probes.at(-1)
    if (isConfirmed) confirmed.push({url, status, at: clock.now()})
    else confirmed = confirmed.filter((rejection) => rejection.url !== url)
    // Another try at a silent address costs a whole timeout, so it is avoided for as long.
    if (failover) nodes.failed(node, code === 'timeout' ? timeoutMs : 0)
    // A rate limit applies to the user, whatever the address.
    const isLimited = status === 429
    if (!isLimited) tried.set(url, clock.now() + retryMs)
    renewal.reset()
    const renewed =
      newToken &&
      renewal.renew().then(
        () => false,
        () => true,
      )
    const isDenied = isConfirmed === false && isAboutToken(error) && !hasTokenFailed
    // The backoff spreads the clients of a dead node over time.
    await pause(Math.max(backoffMs(failures++), isLimited ? retryMs : nodes.waitMs(tried)), error, {
      url,
      denial: isDenied ? refusal : undefined,
      isRejected: !!isConfirmed && situation.rejections > 0,
    })
    if (renewed) hasTokenFailed = await abortable(signal, renewed)
  }
}

/** Learns the cluster's nodes from one of them. This is optional, so errors are ignored. */
async function discoverNodes(context: Context, url: string, token: string | undefined): Promise<void> {
  try {
    context.nodes.learn(
      (await send(context, url, token, {path: '/cluster', expects: 'nodes', signal: context.closing.signal}))
        .body as Cluster,
    )
  } catch {}
}

/** Finds out whether a node that has failed is back, without a request of the application at stake. */
async function checkNode(context: Context, node: Node, token: string | undefined): Promise<void> {
  const request = {path: '/readyz', expects: 'status', signal: context.closing.signal}
  context.nodes.checked(node, !!(await send(context, node.url, token, request).catch(() => false)))
}
