import type {Clock} from './clock.js'
import {BACKOFF_SKIPS_MAX, BURST_GAP_MS, RENEW_AFTER, RENEW_MS_MIN} from './limits.js'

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

/** What a fetch is rejected with when the last holder releases the token. */
export const FETCH_CANCELLED = new Error('the client is idle')

/** One line of ASCII that begins like neither HTML nor JSON. For `--auth-url`, a token need not be a JWT. */
const TOKEN = /^(?![<{["])[ -~]*$/

/** Its header begins with `{"` and a letter, which is `eyJ` in Base64. */
const JWT = /^eyJ\S+\.\S+\.\S*$/

/**
 * The token of a client. Concurrent requests share one fetch. While the token is held, it is renewed before it expires;
 * then it is forgotten, since the next request may be another user's.
 */
export interface TokenProvider {
  /** Whether tokens come from a function, so that one can be replaced. */
  readonly isFetched: boolean
  /** Whether asking again later may bring another token. A hub also fetches the fixed token of a tab. */
  mayChange: boolean
  /** The user of the latest token, as {@link userOf} names them; `undefined` before the first. */
  user: string | undefined
  /** The same, unless the client was idle or `refreshToken` was called since. A call that gets no token is this user's. */
  presumedUser?: string | undefined
  session: Session
  /** After a failed fetch, `get` repeats its error until this time. Set it to 0 if a fetch may succeed now. */
  retryAt: number
  /** How often the user has changed. */
  userChanges: number
  /** How often `refreshToken` was called. */
  refreshes: number
  /** The number of the `refreshToken` call that has found the current user, or of the next call if none has. */
  userSince: number
  /** Increases with `discard` and `prefetch`. A token of a later generation than now is therefore requested after now. */
  generation: number
  /** The generation of the token that `get` returns. It lags behind during a prefetch. */
  currentGeneration: number
  /** How many hold the token. */
  holders: number
  /**
   * Holds the token until the returned function is called, once. A client's subscriptions hold it together, with
   * `isFresh`: they neither inherit the token of earlier requests, nor leave theirs to later ones.
   */
  hold(isFresh?: boolean): () => void
  /** Records a new call of the application, as `hold` does. The first calls of a burst skip the backoff. */
  recordCall(): void
  /** The current token; `undefined` if the client uses none. Only for holders. */
  get(): Promise<string | undefined>
  /** Fetches the next token. The current one stays until then, and if that fails. */
  renew(): Promise<string | undefined>
  /** Like `renew`, but replaces a fetch in progress. If the current token is refused meanwhile, this is its successor. */
  prefetch(reason: TokenReason): Promise<string | undefined>
  /** Whether this token has been neither replaced nor dropped. */
  has(token: string | undefined): boolean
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
  /** Increases when the answers to earlier fetches become outdated. */
  let round = 0
  /** Until then, the token is not forgotten. Only a backend's is kept: it acts for no single user. */
  let keepUntil = 0
  /** How many fetches in a row have left the client without a token, and the error of the last. */
  let failures = 0
  let lastError: unknown
  /** How many calls of the current burst have skipped the backoff, and when the burst ends. */
  let skips = 0
  let burstEndsAt = 0
  /** The token that is being fetched. */
  let pending: Promise<string> | undefined
  let resolve: (token: string) => void
  let reject: (error: unknown) => void
  /** Cancels the only timer: the limit of a fetch, or else the renewal. */
  let cancel = (): void => {}

  const renew = async (why?: TokenReason): Promise<string | undefined> => {
    if (!isFetched) return token
    if (pending) return pending
    const fetched = (pending = new Promise((...settle) => ([resolve, reject] = settle)))
    void fetchToken(why)
    return fetched
  }

  /** An answer that comes after the limit still counts, unless another came first. */
  const fetchToken = async (why = reason): Promise<void> => {
    // By the time that a closed client repeats a fetch, the next user may have signed in.
    if (isClosed && failures > 0) tokens.session = {}

    const {session} = tokens
    const asked = round
    cancel()
    cancel = clock.after(timeoutMs, () => fail(new Error('`token` did not answer')))
    try {
      // A proxy's "Bad Gateway" looks like the placeholder of a program whose broker asks for no tokens.
      const form = hasSeenJwt ? JWT : why === 'refused' ? /^\S+$/ : TOKEN
      const next = checkToken(await (source as Exclude<TokenSource, string>)(why), form)
      session.user = userOf(next)
      if (asked === round) tokens.set(next ?? '')
    } catch (error) {
      if (asked === round) fail(error)
    }
  }

  const fail = (error: unknown): void => {
    lastError = error
    if (token === undefined) tokens.retryAt = clock.now() + backoffMs(failures++)
    reject(error)
    scheduleRenewal()
  }

  /** Ends the fetch, and schedules the next. After a failure, that is within the remaining time. */
  const scheduleRenewal = (): void => {
    pending = undefined
    cancel()
    const waitMs = renewAfterMs()
    // An expired token is left to the broker to judge: this machine's clock may be wrong.
    if (!isFetched || !tokens.holders || !(waitMs > 0)) return
    cancel = clock.after(Math.max(waitMs, RENEW_MS_MIN), () => void renew().catch(() => {}))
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
      if (!tokens.holders++ || isFresh) forget()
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
      round++
      tokens.generation++
      if (pending) void fetchToken(why)
      return renew(why)
    },
    has: (other) => other === token,
    set(next) {
      const before = token
      const {user} = tokens
      round++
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
      round++
      tokens.generation++
      dropToken(why)
      cancel()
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
      // If the user isn't known, the next token shows who has made the pending calls.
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

    // What follows `refreshToken` belongs to the user that it finds, although their token arrives later.
    return tokens.userChanges > userChanges && tokens.userSince > refreshes && tokens.refreshes > refreshes
  }
}

/** The `sub` of a token; empty if it has none, or is not a JWT. */
export function userOf(token: string | undefined): string {
  return `${claimsOf(token).sub ?? ''}`
}

/** The claims of a JWT, unverified; none for any other token. */
function claimsOf(token = ''): {sub?: unknown; exp?: unknown; repl?: {service?: unknown}} {
  try {
    const json = atob((token.split('.')[1] as string).replace(/-/g, '+').replace(/_/g, '/'))
    // As a number, an id of 64 bits would be rounded to that of another user.
    return Object(JSON.parse(json.replace(/("sub":\s*)(\d{16,})/, '$1"$2"')))
  } catch {
    return {}
  }
}

/**
 * A route may answer with an error page, and plain JavaScript may pass a promise or a response. The broker would refuse
 * those as if the user were at fault. The error doesn't quote the text, which may contain a token.
 */
function checkToken(text: string | undefined, form = TOKEN): string | undefined {
  if (text && typeof text !== 'string') throw new TypeError('the token is not a string')
  const token = text ? text.trim() : (text ?? undefined)
  if (token && !(TOKEN.test(token) && form.test(token))) throw new TypeError('the text is not a token')
  return token
}
