import type {RefusedError, UnavailableError} from './error.js'

/** `batch`: messages from separate calls, which the client has put together. `publish`: any other publish. */
export type RequestKind = 'publish' | 'batch' | 'stream' | 'other'

/** What is known about a failed attempt, apart from its error. */
export interface Situation {
  readonly kind: RequestKind
  readonly isBrowser: boolean
  /** Whether a browser may have hidden a response, because it had no CORS headers. */
  readonly isUnreadable: boolean
  readonly hasMetBroker: boolean
  /** Whether the request may fetch a new token now. */
  readonly canRenew: boolean
  /** For each probe since this attempt, whether it reached the broker. */
  readonly probes: readonly boolean[]
  /** How many earlier rejections of this request a probe has confirmed. */
  readonly rejections: number
  /** The time since the first of those rejections. Without it, only their number counts. */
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

/** Quota errors whose status suggests a retry, although something has to be deleted first. */
export const QUOTA_CODES = /^(topics|policies|revocations|subject-tickets|storage)-full$/

/** After this many confirmed rejections, a request fails. An unreadable error may be a 502, so it takes more. */
const REJECTIONS_MAX = 3
const UNREADABLE_ERRORS_MAX = 5

/** An unreadable error may also be a rate limit, which lasts for some time however quickly the attempts follow. */
const UNREADABLE_MS_MIN = 20_000

/** The retry policy of docs/protocol.md, in the order of its table. */
export function decide(error: UnavailableError, situation: Situation): Decision {
  const {code, status = 0, response} = error
  const {kind, isBrowser, isUnreadable, hasMetBroker, canRenew, probes, rejections, rejectedMs = Infinity} = situation
  const newToken = canRenew && isAboutToken(error)
  const splitOrFail: Decision = {action: kind === 'batch' ? 'split' : 'fail'}
  const renewOrFail: Decision = {action: newToken ? 'renew' : 'fail'}
  // A rate limit is about the user, and "retry later" about one stream. Without a token, no address was even tried.
  const retry: Decision = {action: 'retry', failover: status !== 429 && code !== 'ended' && code !== 'no-way', newToken}

  if (response?.isBroker) {
    if (isTemporary(status) && !QUOTA_CODES.test(`${response.problem['code']}`)) return retry
    return !newToken && (status === 413 || response.problem['line']) ? splitOrFail : renewOrFail
  }
  // In Server-Sent Events, 204 means "don't reconnect".
  if (status === 204 && kind === 'stream' && !hasMetBroker) return renewOrFail
  if (!isUnreadable && (status < 400 || isTemporary(status))) return retry
  if ((status === 413 || status === 414) && response?.isLarge) return splitOrFail
  if (status === 401 && !hasMetBroker) return renewOrFail

  if (!probes.length) return {action: 'probe'}
  if (probes.includes(false)) {
    // A page that has opened during a deployment has nobody to start it again.
    const isPageWaiting = isBrowser && kind === 'stream' && status !== 403
    return hasMetBroker || isUnreadable || isPageWaiting ? retry : renewOrFail
  }
  if (status !== 401) {
    if (kind === 'batch') return splitOrFail
    const isLast = isUnreadable
      ? kind === 'publish' && rejections + 1 >= UNREADABLE_ERRORS_MAX && rejectedMs >= UNREADABLE_MS_MIN
      : rejections + 1 >= REJECTIONS_MAX
    // A balancer may alternate between a router that works and one that doesn't, so one probe is not enough.
    if (isLast) return {action: probes.length < 2 ? 'probe' : isUnreadable ? 'abandon' : 'fail'}
  }
  return {...retry, failover: false}
}

/** Request timeout, too early, too many requests, and server errors. */
export function isTemporary(status: number): boolean {
  return status >= 500 || [408, 425, 429].includes(status)
}

/** Whether another token might be accepted. A topic for which a token has no right at all is "not found". */
export function isAboutToken({status, response}: UnavailableError): boolean {
  return status === 401 || status === 403 || response?.problem['code'] === 'topic-not-found'
}

/** Whether the broker says that the token has expired. No code tells that, and this device's clock may be wrong. */
export function isExpiry({code, message}: RefusedError): boolean {
  return code === 'invalid-token' && message.includes('has expired')
}

/** The topic or pattern for which the broker has rejected a stream's credentials, if its problem document names one. */
export function forbiddenName({code, topic, match}: Readonly<Record<string, unknown>>): string | undefined {
  return code === 'forbidden' || code === 'unauthenticated' ? ((topic ?? match) as string | undefined) : undefined
}
