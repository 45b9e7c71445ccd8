import type {Context} from './context.js'
import type {UnavailableError} from './error.js'
import {
  EXPIRY_DOUBLINGS_MAX,
  EXPIRY_GRACE_MS,
  INVALID_TOKENS_MAX,
  RENEWAL_THROTTLE_MS,
  RENEWAL_WINDOW_MS,
  USELESS_PER_GROUP_MAX,
  USELESS_PER_REQUEST_MAX,
} from './limits.js'
import {forbiddenName, isAboutToken} from './policy.js'
import {sleep} from './signal.js'

/**
 * A new token that hasn't helped its request. It counts from its fetch on, since the request may be aborted or replaced
 * before it is rejected again. Its `group` is the request's method, `stream` or `invalid-token`.
 */
export interface UselessRenewal {
  readonly group: string
  readonly key: string | undefined
  readonly endsAt: number
}

export interface RenewalOptions {
  /** The request's method. Streams have none. */
  readonly method?: string
  /** Names what is asked for. If a new token doesn't help, operations with this key fetch none for a while. */
  key?(): string
  /** Whether the token has just been fetched because of a refusal, so that another would bring no more rights. */
  readonly isRenewed?: boolean
  readonly signal?: AbortSignal | undefined
}

/**
 * The new tokens that one operation fetches after rejections. Each costs the application a request and reopens the
 * client's streams, so renewals pause when they don't help. That spares most other requests, since they may need a
 * right that the user has just been given.
 */
export interface Renewal {
  /** Records a failed attempt with this token. Returns whether the operation may try another. */
  canRenew(error: UnavailableError, token: string | undefined): boolean
  /** Drops a rejected token, so that the next attempt has a new one. */
  replace(token: string | undefined): Promise<void>
  /** Fetches a token for a gateway. The old one stays until then, and if that fails: the broker hasn't refused it. */
  renew(): Promise<unknown>
  /** Even the new token has expired. Returns how long to wait before asking for another, or `undefined` to give up. */
  expiryWaitMs(): number | undefined
  /** The next rejection counts as the first. */
  reset(): void
  /** The operation has succeeded, so its new tokens were of use. */
  succeeded(): void
}

export function createRenewal(
  {tokens, needs, clock, renewals, backoffMs}: Context,
  {method = 'stream', key: keyOf, isRenewed, signal}: RenewalOptions,
): Renewal {
  const {generation} = tokens
  /** Whether a fetch for the last failure would exceed a limit. */
  let isLimited = false
  /** Whether the operation can't continue without such a fetch. */
  let isPaused = false
  /** How many more tokens are tried if each is invalid. The last one is fetched for this operation. */
  let tokensLeft = INVALID_TOKENS_MAX
  /** What a fetch for the last failure counts as. */
  let next: UselessRenewal
  const counted: UselessRenewal[] = []
  /** How often the operation has waited for a token that hasn't expired, and when it gives up. */
  let expiryWaits = 0
  let graceEndsAt = 0

  const count = (): void => {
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
      // Tokens that were fetched for a gateway don't use up those that the broker may demand for the same request.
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
        // A successor that the client already has may be revoked too, or so old that it expires in transit.
        tokensLeft--
        if (tokensLeft > 0 && tokens.has(token)) tokensLeft = 1
        return tokensLeft > 0 && !isPaused
      }
      // A subscription would end for good. And with `tokenFor`, the first rejection of each topic is expected.
      const mustWait = problem && ((method === 'stream' && forbiddenName(problem)) || (needs && !isRepeated))
      return !isRenewed && (!isPaused || !!mustWait)
    },
    async replace(token) {
      if (isPaused) await sleep(clock, RENEWAL_THROTTLE_MS, signal)
      if (tokens.has(token)) count()
      // If this fetch fails, the current token is still worth the last attempt.
      else if (tokensLeft === 1 && !isLimited) await renewal.renew().catch(() => {})
      tokens.invalidate(token)
      // A scheduled renewal may have replaced the token with one that was requested before this operation.
      isRenewed = tokens.currentGeneration > generation
    },
    renew() {
      count()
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
