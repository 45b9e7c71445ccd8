import type {Clock} from '../basics/clock.js'
import {BACKOFF_SKIPS_MAX, BURST_GAP_MS, RENEW_AFTER, RENEW_MS_MIN} from '../basics/limits.js'

/**
 * Why a token is requested. `first`: the client has no token, because the client is new or was idle. `expiring`: the
 * current token is about to expire, or `refreshToken` was called. `refused`: the broker rejected or revoked the token,
 * or it lacks a permission.
 */
export type TokenReason = 'first' | 'expiring' | 'refused'

/** A bearer token, or a function that fetches one. An empty token stands for a user who isn't signed in. */
export type TokenSource = string | ((reason: TokenReason) => string | Promise<string>)

/**
 * `token`: the token was replaced. `refresh`: the application says that rights have changed. `user`: somebody else is
 * signed in, or may be.
 */
export type TokenChange = 'token' | 'refresh' | 'user'

/** A period in which the application has signalled no change of user. `refreshToken` and `close` end it. */
export interface Session {
  /** The user of the last token that was requested in this period, even if the token arrived too late to be used. */
  user?: string
}

/** The error of a token fetch that is cancelled because no subscription or request needs the token any more. */
export const FETCH_CANCELLED = new Error('the client is idle')

/** Matches any plausible token: one line of ASCII that begins like neither HTML nor JSON. It need not be a JWT. */
const TOKEN = /^(?![<{["])[ -~]*$/

/** Matches a JWT. Its header begins with `{"` and a letter, which is `eyJ` in Base64. */
const JWT = /^eyJ\S+\.\S+\.\S*$/

/**
 * The token of a client. Concurrent requests share one fetch. Subscriptions and requests *hold* the token, which is
 * then renewed before it expires. Without holders it is forgotten, since the next request may be another user's.
 */
export interface TokenProvider {
  /** Whether tokens come from a function, so that one can be replaced. */
  readonly isFetched: boolean
  /**
   * Whether fetching again may return a different token. It is `false` for a fixed token, including one that the owner
   * of a shared stream fetches from another tab.
   */
  mayChange: boolean
  /** The user of the latest token, as {@link userOf} names them; `undefined` before the first. */
  user: string | undefined
  /**
   * The user to whom a call is attributed if its token fetch fails. It equals `user`, but is cleared when the client
   * becomes idle or `refreshToken` is called.
   */
  presumedUser?: string | undefined
  session: Session
  /** After a failed fetch, `get` repeats its error until this time. Set it to 0 if a fetch may succeed now. */
  retryAt: number
  /** How often the user has changed. */
  userChanges: number
  /** How often `refreshToken` was called. */
  refreshes: number
  /** Calls that were made while `refreshes` was at least this value belong to the current user. */
  userSince: number
  /**
   * A counter that `discard` and `prefetch` increase. An operation notes it when it begins, and can later tell that a
   * token with a higher generation was requested after that moment.
   */
  generation: number
  /** The generation of the token that `get` returns. It lags behind during a prefetch. */
  currentGeneration: number
  /** The number of calls of `hold` that have not been released. */
  holders: number
  /**
   * Holds the token until the returned function is called, which must happen only once. With `isFresh`, the cached
   * token is dropped now and on release, even if there are other holders. That is used for a client's first `subscribe`
   * and last `unsubscribe`, which often mark a sign-in and a sign-out. A `service` token is kept until its renewal.
   */
  hold(isFresh?: boolean): () => void
  /**
   * Records a new request or subscription; `hold` does so too. If the `token` function is in backoff, the first few
   * calls after a quiet period retry it at once, since it may have recovered.
   */
  recordCall(): void
  /** Returns the token, fetching it if necessary, or `undefined` if the client uses none. The caller must hold it. */
  get(): Promise<string | undefined>
  /** Fetches the next token. The current one stays in use during the fetch, and if the fetch fails. */
  renew(): Promise<string | undefined>
  /**
   * Like `renew`, but always starts a new fetch. If the broker rejects the current token meanwhile, the client waits
   * for this fetch instead of starting another.
   */
  prefetch(reason: TokenReason): Promise<string | undefined>
  /** Whether this token has been neither replaced nor dropped. */
  has(token: string | undefined): boolean
  /** Whether requests are known to carry no token: the application has none, or its current one is empty. */
  isAbsent(): boolean
  /** Adopts a token. Fetches in progress are ignored. */
  set(token: string): void
  /** Drops the token, and a fetch in progress. The next `get` fetches one for this reason. */
  discard(reason: TokenReason): void
  /** Records that the broker refused a token. Returns whether another can be fetched; the next `get` does so. */
  invalidate(token: string | undefined): boolean
  /** Calls `listener` on every change. Returns a function that removes it. */
  listen(listener: (change: TokenChange) => void): () => void
  notify(change: TokenChange): void
  /** Records that the client was closed, perhaps at a sign-out. Its pending requests still get tokens. */
  close(): void
}

export function createTokenProvider(
  source: TokenSource | undefined,
  clock: Clock,
  timeoutMs: number,
  backoffMs: (failures: number) => number = () => 0,
): TokenProvider {
  const isFetched = typeof source === 'function'
  const listeners = new Set<(change: TokenChange) => void>()
  let token = isFetched ? undefined : checkToken(source)
  /** The reason for the next fetch. */
  let reason: TokenReason = 'first'
  let hasSeenJwt = false
  let isClosed = false
  /** How often `refreshToken` had been called when the last token arrived. */
  let refreshesAtToken = 0
  /** Increases when the fetches in progress become outdated, so that their results are ignored. */
  let fetchVersion = 0
  /** Until this time, the token is kept even without holders. That applies only to a backend's `service` token. */
  let keepUntil = 0

  /** How many fetches in a row have left the client without a token, and the error of the last. */
  let failures = 0
  let lastError: unknown
  /** How many calls in the current burst (a rapid series of calls) have fetched a token despite the backoff. */
  let skips = 0
  let burstEndsAt = 0

  /** The token that is being fetched. */
  let pending: Promise<string> | undefined
  let resolve: (token: string) => void
  let reject: (error: unknown) => void
  /** Cancels the current timer: the timeout of a fetch, or the next scheduled renewal. */
  let cancelTimer = (): void => {}

  const renew = async (why?: TokenReason): Promise<string | undefined> => {
    if (!isFetched) return token
    if (pending) return pending

    // A `token` function that throws synchronously clears `pending` before `fetchToken` returns.
    const fetched = new Promise<string>((onResolve, onReject) => {
      resolve = onResolve
      reject = onReject
    })
    pending = fetched
    void fetchToken(why)
    return fetched
  }

  /**
   * The pattern that a fetched token must match, to catch error texts such as "Bad Gateway". It is lenient at first,
   * because a broker without authentication accepts any placeholder. It is stricter once the function has returned a
   * JWT, or the broker has rejected a token.
   */
  const expectedForm = (why: TokenReason): RegExp => {
    if (hasSeenJwt) return JWT
    return why === 'refused' ? /^\S+$/ : TOKEN
  }

  /** Calls the application's function. A token that arrives after the timeout is still used, unless another came first. */
  const fetchToken = async (why = reason): Promise<void> => {
    // A client is often closed at sign-out, so a retried fetch may return the next user's token. Starting a new session
    // makes pending requests fail if that token names another user than the last one did.
    if (isClosed && failures > 0) tokens.session = {}

    const {session} = tokens
    const versionAtStart = fetchVersion
    cancelTimer()
    cancelTimer = clock.after(timeoutMs, () => fail(new Error('`token` did not answer')))

    try {
      const form = expectedForm(why)
      const next = checkToken(await (source as Exclude<TokenSource, string>)(why), form)
      session.user = userOf(next)
      if (versionAtStart === fetchVersion) tokens.set(next ?? '')
    } catch (error) {
      if (versionAtStart === fetchVersion) fail(error)
    }
  }

  const fail = (error: unknown): void => {
    lastError = error
    if (token === undefined) tokens.retryAt = clock.now() + backoffMs(failures++)
    reject(error)
    scheduleRenewal()
  }

  /** Ends the current fetch, and schedules the next within the token's remaining lifetime. */
  const scheduleRenewal = (): void => {
    pending = undefined
    cancelTimer()

    const waitMs = renewAfterMs()
    // A token that seems expired is used until the broker rejects it, since this machine's clock may be wrong.
    if (!isFetched || !tokens.holders || !(waitMs > 0)) return
    cancelTimer = clock.after(Math.max(waitMs, RENEW_MS_MIN), () => void renew().catch(() => {}))
  }

  const renewAfterMs = (): number => (Number(claimsOf(token).exp) * 1_000 - clock.date()) * RENEW_AFTER

  const dropToken = (why: TokenReason): void => {
    token = undefined
    tokens.currentGeneration = tokens.generation
    reason = why
    keepUntil = 0
  }

  const forget = (): void => {
    tokens.presumedUser = undefined
    if (clock.date() < keepUntil) scheduleRenewal()
    else tokens.discard(token === undefined ? reason : 'first')
  }

  const tokens: TokenProvider = {
    isFetched,
    mayChange: isFetched,
    user: isFetched ? undefined : userOf(token),
    session: {},
    retryAt: 0,
    userChanges: 0,
    refreshes: 0,
    userSince: 0,
    generation: 0,
    currentGeneration: 0,
    holders: 0,
    hold(isFresh) {
      tokens.recordCall()
      tokens.holders++
      if (tokens.holders === 1 || isFresh) forget()

      return () => {
        tokens.holders--
        if (!tokens.holders && pending) {
          pending = undefined
          reject(FETCH_CANCELLED)
        }
        if (!tokens.holders || isFresh) forget()
      }
    },
    recordCall() {
      if (clock.now() > burstEndsAt) skips = 0
      burstEndsAt = clock.now() + BURST_GAP_MS

      if (clock.now() < tokens.retryAt && skips < BACKOFF_SKIPS_MAX) {
        skips++
        // The extra fetch must not lengthen the backoff.
        failures--
        tokens.retryAt = 0
      }
    },
    async get() {
      if (!pending && clock.now() < tokens.retryAt) throw lastError
      return token ?? renew()
    },
    renew,
    prefetch(why) {
      fetchVersion++
      tokens.generation++
      if (pending) void fetchToken(why)
      return renew(why)
    },
    has: (other) => other === token,
    isAbsent: () => (isFetched ? token === '' : !token),
    set(next) {
      const before = token
      const {user} = tokens
      fetchVersion++
      token = next
      tokens.currentGeneration = tokens.generation
      hasSeenJwt ||= JWT.test(next)
      reason = 'expiring'

      failures = 0
      skips = 0
      tokens.retryAt = 0

      tokens.user = userOf(next)
      tokens.presumedUser = tokens.user
      keepUntil = claimsOf(next).repl?.service ? clock.date() + renewAfterMs() : 0
      if (pending) resolve(next)
      scheduleRenewal()

      if (user !== undefined && user !== tokens.user) tokens.notify('user')
      else if (next !== before) tokens.notify('token')
      refreshesAtToken = tokens.refreshes
    },
    discard(why) {
      if (!isFetched) return
      fetchVersion++
      tokens.generation++
      dropToken(why)
      cancelTimer()
      if (pending) void fetchToken()
    },
    invalidate(refused) {
      if (token === refused) {
        const isPrefetching = pending && tokens.currentGeneration < tokens.generation
        if (isPrefetching) dropToken('refused')
        else tokens.discard('refused')
      }
      return isFetched
    },
    listen(listener) {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
    notify(change) {
      if (change === 'user') {
        tokens.userChanges++
        tokens.userSince = Math.max(tokens.refreshes, refreshesAtToken + 1)
      }
      for (const listener of listeners) listener(change)
    },
    close() {
      isClosed = true
      // End the session, so that pending calls fail if the next token is another user's. If it isn't known who made
      // them, keep the session: they are attributed to the user of the next token.
      if (tokens.presumedUser !== undefined) tokens.session = {}
    },
  }
  return tokens
}

/**
 * Returns a function that tells whether the user has changed since this call, or `refreshToken` can't rule that out.
 * That protects requests whose user isn't known: those with a session cookie, or without a token yet.
 */
export function watchUser(tokens: TokenProvider): () => boolean {
  const {userChanges, refreshes, session} = tokens
  return () => {
    const areBothKnown = session.user !== undefined && tokens.session.user !== undefined
    if (areBothKnown && session.user !== tokens.session.user) return true

    // A call made after `refreshToken` belongs to the new user, even though their token arrives only later.
    return tokens.userChanges > userChanges && tokens.userSince > refreshes && tokens.refreshes > refreshes
  }
}

/** Returns a function that tells whether this call came after the `refreshToken` that announced the current user. */
export function watchSignIn(tokens: TokenProvider): () => boolean {
  const {refreshes} = tokens
  return () => refreshes >= tokens.userSince
}

/** The `sub` of a token; empty if it has none, or is not a JWT. */
export function userOf(token: string | undefined): string {
  return `${claimsOf(token).sub ?? ''}`
}

/** The claims of a JWT, unverified; none for any other token. */
export function claimsOf(token = ''): {sub?: unknown; exp?: unknown; repl?: {service?: unknown; subscribe?: unknown}} {
  const [, payload] = token.split('.')
  if (!payload) return {}

  try {
    const json = atob(payload.replace(/-/g, '+').replace(/_/g, '/'))
    // A long numeric `sub` is parsed as a string. As a number, it could be rounded to another user's id.
    return Object(JSON.parse(json.replace(/("sub":\s*)(\d{16,})/, '$1"$2"')))
  } catch {
    return {}
  }
}

/**
 * Trims a token, and throws if it can't be one, such as an error page or an unread `Response`. The broker would reject
 * those as if the user were at fault. The error doesn't quote the text, which may contain a token.
 */
function checkToken(text: string | undefined, form = TOKEN): string | undefined {
  if (text && typeof text !== 'string') throw new TypeError('the token is not a string')
  const token = text ? text.trim() : (text ?? undefined)
  if (token && !(TOKEN.test(token) && form.test(token))) throw new TypeError('the text is not a token')
  return token
}
