import type {UnavailableError} from '../basics/error.js'
import {
  EXPIRY_DOUBLINGS_MAX,
  EXPIRY_GRACE_MS,
  INVALID_TOKENS_MAX,
  RENEWAL_THROTTLE_MS,
  RENEWAL_WINDOW_MS,
  USELESS_PER_GROUP_MAX,
  USELESS_PER_REQUEST_MAX,
} from '../basics/limits.js'
import {sleep} from '../basics/signal.js'
import {forbiddenName, isAboutToken} from './policy.js'
import type {RequestContext, UselessRenewal} from './request-context.js'

export interface RenewalOptions {
  /** The request's method. Streams have none. */
  readonly method?: string
  /**
   * Returns a key for the requested resource. If new tokens keep being rejected for that resource, operations with the
   * same key stop fetching tokens for a while.
   */
  key?(): string
  /** Whether the token has just been fetched because of a refusal, so that another would bring no more rights. */
  readonly isRenewed?: boolean
  readonly signal?: AbortSignal | undefined
}

/**
 * Decides whether one operation may fetch a new token after a rejection. Each fetch costs the application a request and
 * reopens the client's streams, so fetches pause when they don't help. The limits apply per request and per kind of
 * request, because other requests may need a permission that the user has just been given.
 */
export interface Renewal {
  /** Records a failed attempt with this token. Returns whether the operation may try another. */
  canRenew(error: UnavailableError, token: string | undefined): boolean
  /** Drops a rejected token, so that the next attempt has a new one. */
  replace(token: string | undefined): Promise<void>
  /**
   * Fetches a token after a gateway's rejection. The old one stays in use meanwhile, since the broker hasn't refused
   * it.
   */
  renew(): Promise<unknown>
  /** Called when a new token has expired too. Returns the wait before the next fetch, or `undefined` to give up. */
  expiryWaitMs(): number | undefined
  /** Resets the operation's state, so that its next rejection is treated like its first. */
  reset(): void
  /** Records that the operation has succeeded, so that its tokens no longer count as useless. */
  succeeded(): void
}

export function createRenewal(
  {tokens, needs, clock, renewals, backoffMs}: RequestContext,
  {method = 'stream', key: keyOf, isRenewed, signal}: RenewalOptions,
): Renewal {
  const {generation} = tokens
  /** Whether fetching a token after the latest rejection would exceed a rate limit on token fetches. */
  let isLimited = false
  /** Whether token fetches are rate-limited, and no other operation has replaced the rejected token either. */
  let isPaused = false
  /** How many more tokens this operation may try while the broker rejects them as invalid. */
  let tokensLeft = INVALID_TOKENS_MAX
  /** The entry to add to `renewals`, the rate limit's log, if a token is fetched after the latest rejection. */
  let next: UselessRenewal
  const counted: UselessRenewal[] = []
  /** How often the operation has backed off because the `token` function returned an expired token. */
  let expiryWaits = 0
  let graceEndsAt = 0

  const countAsUseless = (): void => {
    counted.push(next)
    renewals.add(next)
  }

  const renewal: Renewal = {
    canRenew(error, token) {
      if (!tokens.isFetched || !isAboutToken(error)) return false

      const problem = error.response?.isBroker ? error.response.problem : undefined
      const code = problem?.['code']
      const isInvalid = code === 'invalid-token'
      const group = isInvalid ? 'invalid-token' : method
      // The key includes the error code, so that a gateway's rejections and the broker's have separate limits.
      const key = isInvalid ? group : keyOf && `${keyOf()} ${code}`
      next = {group, key, endsAt: clock.now() + RENEWAL_WINDOW_MS}

      for (const old of renewals) if (old.endsAt <= clock.now()) renewals.delete(old)
      const inGroup = [...renewals].filter((useless) => useless.group === group)
      const ofRequest = inGroup.filter((useless) => key && useless.key === key)
      const isRepeated = ofRequest.length >= USELESS_PER_REQUEST_MAX
      isLimited = isRepeated || inGroup.length >= USELESS_PER_GROUP_MAX
      // A token that has been replaced meanwhile needs no fetch.
      isPaused = tokens.has(token) && isLimited

      if (isInvalid) {
        // If the rejected token is still the current one, allow one last attempt with a freshly fetched token. If
        // another operation has already replaced it, the replacement may have expired too, so more attempts remain.
        tokensLeft--
        if (tokensLeft > 0 && tokens.has(token)) tokensLeft = 1
        return tokensLeft > 0 && !isPaused
      }

      // In two cases, the rate limit only delays the fetch instead of failing the operation. A forbidden subscription
      // would otherwise end permanently. And with `tokenFor`, it is normal that a new topic is rejected once.
      const isForbiddenStream = problem && method === 'stream' && forbiddenName(problem)
      const isExpected = problem && needs && !isRepeated
      const mustWait = isForbiddenStream || isExpected
      return !isRenewed && (!isPaused || !!mustWait)
    },
    async replace(token) {
      if (isPaused) await sleep(clock, RENEWAL_THROTTLE_MS, signal)

      if (tokens.has(token)) {
        countAsUseless()
      } else if (tokensLeft === 1 && !isLimited) {
        // The last attempt gets a fresh token. If this fetch fails, it uses the current one.
        await renewal.renew().catch(() => {})
      }

      tokens.invalidate(token)
      // Only a token that was requested after this operation began is sure to have the latest permissions. If the
      // replacement was requested earlier, the operation may fetch another.
      isRenewed = tokens.currentGeneration > generation
    },
    renew() {
      countAsUseless()
      return tokens.renew()
    },
    expiryWaitMs() {
      if (!expiryWaits) graceEndsAt = clock.now() + EXPIRY_GRACE_MS
      expiryWaits++
      const mayWait = method === 'stream' && tokens.mayChange && clock.now() < graceEndsAt
      return mayWait ? backoffMs(Math.min(expiryWaits, EXPIRY_DOUBLINGS_MAX)) : undefined
    },
    reset() {
      expiryWaits = 0
      isRenewed = false
      tokensLeft = INVALID_TOKENS_MAX
    },
    succeeded() {
      for (const useless of counted.splice(0)) renewals.delete(useless)
      renewal.reset()
    },
  }
  return renewal
}
