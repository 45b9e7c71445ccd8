import type {UnavailableError} from '../basics/error.js'

/** `batch`: messages from separate calls, which the client has put together. `publish`: any other publish. */
export type RequestKind = 'publish' | 'batch' | 'stream' | 'other'

/** What is known about a failed attempt, apart from its error. */
export interface Situation {
  readonly kind: RequestKind
  readonly isBrowser: boolean
  /** Whether a browser may have hidden an error response, because it had no CORS headers. */
  readonly isUnreadable: boolean
  readonly hasMetBroker: boolean
  /** Whether the request may fetch a new token now. */
  readonly canRenew: boolean
  /**
   * The results of the probes after this attempt. A probe is a simple request that shows whether the broker is
   * reachable.
   */
  readonly probes: readonly boolean[]
  /** How often a proxy has rejected this request although a probe right afterwards reached the broker. */
  readonly rejections: number
  /** The time since the first of the `rejections`. If it is omitted, only the number of rejections counts. */
  readonly rejectedMs?: number
}

/** What follows a failed attempt. tests/retries/README.md describes the actions. */
export interface Decision {
  readonly action: 'retry' | 'renew' | 'probe' | 'split' | 'fail' | 'abandon'
  /** With `retry`: whether other requests avoid the address, too. */
  readonly failover?: boolean
  /** With `retry`: whether a token is fetched for the next attempt. */
  readonly newToken?: boolean
}

/** The codes of exhausted quotas. Their HTTP status looks temporary, but retries fail until something is deleted. */
const QUOTA_CODES = /^(topics|policies|revocations|subject-tickets|storage)-full$/

/**
 * A request fails once a proxy has rejected it this often while other requests reach the broker. The second limit
 * applies if CORS hides the status. It is higher, because the hidden error may be a temporary 502.
 */
const REJECTIONS_MAX = 3
const UNREADABLE_ERRORS_MAX = 5

/** Errors that CORS hides must also persist for this long, because they may come from a temporary rate limit. */
const UNREADABLE_MS_MIN = 20_000

/** The retry policy of docs/reference/protocol.md, in the order of its table. */
export function decide(error: UnavailableError, situation: Situation): Decision {
  const {code, status = 0, response} = error
  const {kind, isBrowser, isUnreadable, hasMetBroker, canRenew, probes, rejections, rejectedMs = Infinity} = situation
  const newToken = canRenew && isAboutToken(error)
  const splitOrFail: Decision = {action: kind === 'batch' ? 'split' : 'fail'}
  const renewOrFail: Decision = {action: newToken ? 'renew' : 'fail'}

  // Fail over to another node, unless this one isn't at fault: the user is rate-limited, the stream has ended normally,
  // or the client couldn't send the request (`no-way`).
  const failover = status !== 429 && code !== 'ended' && code !== 'no-way'
  const retry: Decision = {action: 'retry', failover, newToken}

  if (response?.isBroker) {
    if (isTemporary(status) && !QUOTA_CODES.test(`${response.problem['code']}`)) return retry
    const isAboutContent = status === 413 || response.problem['line']
    return !newToken && isAboutContent ? splitOrFail : renewOrFail
  }

  // In Server-Sent Events, 204 means "don't reconnect".
  if (status === 204 && kind === 'stream' && !hasMetBroker) return renewOrFail
  if (!isUnreadable && (status < 400 || isTemporary(status))) return retry
  if ((status === 413 || status === 414) && response?.isLarge) return splitOrFail
  if (status === 401 && !hasMetBroker) return renewOrFail

  // A proxy has rejected the request. A probe shows whether it rejects all requests, or only this one.
  if (probes.length === 0) return {action: 'probe'}
  if (probes.includes(false)) {
    // The proxy rejects all requests, as it may during a deployment. A browser's stream keeps trying even if it has
    // never reached the broker, or the page would stay without updates until it is reloaded.
    const isPageWaiting = isBrowser && kind === 'stream' && status !== 403
    return hasMetBroker || isUnreadable || isPageWaiting ? retry : renewOrFail
  }

  if (status !== 401) {
    if (kind === 'batch') return splitOrFail

    const isLast = isUnreadable
      ? kind === 'publish' && rejections + 1 >= UNREADABLE_ERRORS_MAX && rejectedMs >= UNREADABLE_MS_MIN
      : rejections + 1 >= REJECTIONS_MAX
    // Probe twice before giving up. Behind a load balancer, the request may have hit a broken proxy while the first
    // probe happened to hit a working one.
    if (isLast && probes.length < 2) return {action: 'probe'}
    if (isLast) return {action: isUnreadable ? 'abandon' : 'fail'}
  }
  return {...retry, failover: false}
}

/** Whether a status is worth a retry: a request timeout, "too early", "too many requests" or a server error. */
export function isTemporary(status: number): boolean {
  return status >= 500 || [408, 425, 429].includes(status)
}

/**
 * Whether another token might be accepted. The broker reports a topic as not found if the token has no access to it.
 */
export function isAboutToken({status, response}: UnavailableError): boolean {
  return status === 401 || status === 403 || response?.problem['code'] === 'topic-not-found'
}

/**
 * Whether the broker may have rejected the token for its expiry. The token's own `exp` can't show that, since the
 * device's clock may be wrong. A node of 0.10.0 names no `reason`: a wrong yes then delays a subscription's error by
 * some seconds, while a wrong no would end the subscriptions of a device that has just woken.
 */
export function isExpiry({response}: UnavailableError): boolean {
  if (!response?.isBroker) return false

  const {code, reason} = response.problem
  return code === 'invalid-token' && (reason === 'expired' || reason === undefined)
}

/** The topic or pattern for which the broker has rejected a stream's credentials, if its problem document names one. */
export function forbiddenName({code, topic, match}: Readonly<Record<string, unknown>>): string | undefined {
  return code === 'forbidden' || code === 'unauthenticated' ? ((topic ?? match) as string | undefined) : undefined
}
