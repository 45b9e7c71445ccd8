import type {Context} from './context.js'
import {ReplError, UnavailableError} from './error.js'
import {send, unavailable} from './http.js'
import type {Cluster} from './message.js'
import type {Node} from './nodes.js'
import {abortable, throwIfAborted, within} from './signal.js'

/** An operation that is tried at one node after another. */
export interface Operation<T> {
  /** Makes one attempt. Call `markHealthy` once the node has proved to work, even if the attempt fails later. */
  attempt(url: string, token: string | undefined, markHealthy: () => void): Promise<T>
  /** Waits before the next attempt; `error` is why the last one failed. Throws to give up. */
  pause(ms: number, error: UnavailableError): Promise<void>
  /** Nodes to try first. */
  nextNodes?(): readonly string[]
  readonly signal?: AbortSignal | undefined
  /** Whether the token has just been fetched because of a refusal, so that another would bring no more rights. */
  readonly isRenewed?: boolean
}

/**
 * Retries until an attempt succeeds, at another node each time.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws What `pause` throws, or the signal's reason.
 */
export async function retry<T>(
  context: Context,
  {attempt, pause, nextNodes, signal, isRenewed}: Operation<T>,
): Promise<T> {
  const {nodes, tokens, clock, backoffMs, timeoutMs} = context
  const limit = (lookup: Promise<void>): Promise<void> =>
    within(clock, timeoutMs, abortable(signal, lookup), new UnavailableError('no-way', '`url` did not answer'))
  let failures = 0
  /** How many more tokens are tried, once one was invalid. */
  let tokensLeft: number | undefined
  let error: UnavailableError | undefined
  for (;;) {
    let node: Node | undefined
    let token: string | undefined
    let waitMs = 0
    try {
      throwIfAborted(signal)
      const chosen = await nodes.choose(nextNodes?.(), limit)
      throwIfAborted(signal)
      waitMs = chosen.notBefore - clock.now()
      if (waitMs > 0) error ??= chosen.error
      else {
        token = await tokens.get()
        throwIfAborted(signal)
        node = chosen
        return await attempt(node.url, token, () => {
          failures = 0
          isRenewed = false
          tokensLeft = undefined
          const isNodeListStale = nodes.succeeded(chosen)
          if (isNodeListStale) void discoverNodes(context, chosen.url, token)
        })
      }
    } catch (caught) {
      // An abort is not the node's failure.
      throwIfAborted(signal)
      if (node && caught instanceof ReplError && !(caught instanceof UnavailableError)) {
        if (caught.code === 'invalid-token') {
          // A revocation may have hit every token that was requested until now: a renewed one, and its successor too.
          tokensLeft ??= tokens.has(token) ? 1 : 2
          if (!tokensLeft--) throw caught
        } else if (!mayLackRight(caught) || isRenewed) throw caught
        if (!tokens.invalidate(token)) throw caught
        isRenewed = true
        continue
      }
      error =
        caught instanceof UnavailableError
          ? caught
          : unavailable(node ? 'unreachable' : 'no-way', node?.url ?? '`token`', caught)
      // "Too many requests" applies to this request, its topic or its user. Other requests may still use the node.
      const isLimited = error.status === 429
      if (node && !isLimited && error.code !== 'no-way') {
        node.error = error
        nodes.failed(node, error.retryMs)
      }
      // A gateway may check tokens too. The old one stays meanwhile, since the broker hasn't refused it.
      if (mayLackRight(error)) tokens.renew().catch(() => {})
      isRenewed = false
      tokensLeft = undefined
      // Spreads the clients of a dead node over time.
      waitMs = Math.max(backoffMs(failures++), isLimited ? error.retryMs : 0)
    }
    await pause(waitMs, error as UnavailableError)
  }
}

/** Whether another token might be accepted. A topic for which a token has no right at all is "not found". */
function mayLackRight({status, code}: {readonly status?: number | undefined; readonly code: string}): boolean {
  return status === 401 || status === 403 || code === 'topic-not-found'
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
