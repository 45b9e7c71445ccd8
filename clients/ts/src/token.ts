import type {Clock} from './clock.js'

/** Why a token is requested: there is none yet, the current one is about to expire, or the broker refused it. */
export type TokenReason = 'first' | 'expiring' | 'refused'

/** A bearer token, or a function that fetches one. */
export type TokenSource = string | ((reason: TokenReason) => string | Promise<string>)

/** Fraction of its lifetime after which a token is replaced. */
const RENEW_AFTER = 0.8

/** Shortest time before a replacement. Prevents a busy loop with tokens that are always about to expire. */
const RENEW_MS_MIN = 1_000

/** The token of a client. Concurrent requests share one fetch, and it is renewed before it expires. */
export interface TokenProvider {
  /** The current token; `undefined` if the client uses none. */
  get(): Promise<string | undefined>
  /** Records that the broker refused a token. Returns whether another can be fetched; the next `get` does so. */
  invalidate(token: string | undefined): boolean
  /** Called when the token has changed: streams opened with the old one should be reopened. */
  onRenewed: () => void
  close(): void
}

export function createTokenProvider(source: TokenSource | undefined, clock: Clock): TokenProvider {
  const isFetched = typeof source === 'function'
  let token = isFetched ? undefined : source
  /** The reason for the next request. */
  let reason: TokenReason = 'first'
  let pending: Promise<string | undefined> | undefined
  let cancel = (): void => {}
  let isClosed = false

  const renew = (): Promise<string | undefined> =>
    (pending ??= fetchToken().finally(() => {
      pending = undefined
      scheduleRenewal()
    }))

  const fetchToken = async (): Promise<string | undefined> => {
    if (!isFetched) return undefined
    const before = token
    token = await source(reason)
    reason = 'expiring'
    if (before !== undefined && token !== before) tokens.onRenewed()
    return token
  }

  /** Schedules the renewal. If it fails, the next attempt is scheduled within the remaining time. */
  const scheduleRenewal = (): void => {
    cancel()
    const leftMs = expiry(token) - clock.date()
    // An expired token is left to the broker to judge: this machine's clock may be wrong.
    if (isClosed || !(leftMs > 0)) return
    cancel = clock.after(Math.max(leftMs * RENEW_AFTER, RENEW_MS_MIN), () => void renew().catch(() => {}))
  }

  const tokens: TokenProvider = {
    get: async () => token ?? renew(),
    invalidate(refused) {
      if (isFetched && token === refused) {
        token = undefined
        reason = 'refused'
      }
      return isFetched
    },
    onRenewed: () => {},
    close() {
      isClosed = true
      cancel()
    },
  }
  return tokens
}

/** When a token expires, in milliseconds since 1970; `NaN` unless it is a JWT with an expiry. */
function expiry(token = ''): number {
  try {
    const claims = (token.split('.')[1] as string).replace(/-/g, '+').replace(/_/g, '/')
    return (JSON.parse(atob(claims)) as {exp: number}).exp * 1_000
  } catch {
    return NaN
  }
}
