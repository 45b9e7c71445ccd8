import {retry} from './retry.js'
import {stopwatch} from './clock.js'
import type {Context} from './context.js'
import {ReplError, type UnavailableError} from './error.js'
import {send, type ApiResponse, type Request} from './http.js'
import {PUBLISH_RETRY_TIMEOUT_MS} from './publish.js'
import {abortable, sleep, throwIfAborted} from './signal.js'
import {userOf, watchUser} from './token.js'

/** Lets a request change between its attempts. */
export interface Attempts {
  /** What to send now, in this user's name. */
  content(user: string): Pick<Request, 'headers' | 'body'>
  /** Returns how long to wait instead of `ms`. It replaces the retry timeout: to give up, throw or abort. */
  beforeWait(ms: number, error: UnavailableError): number
}

/**
 * Sends a request to one node after another, until one responds or the retry timeout expires.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws {UnavailableError} No node responded in time. The request may have taken effect anyway.
 * @throws {ReplError} `user-changed`: another user signed in while it waited. It may have taken effect before.
 * @throws The signal's reason.
 */
export function request(
  context: Context,
  {patienceMs: retryTimeoutMs = 30_000, ...init}: Request,
  custom?: Attempts,
): Promise<ApiResponse> {
  const {clock, states, tokens} = context
  const {signal, method, path} = init
  const ageMs = stopwatch(clock)
  /** How long a rate limit has held it back, before any attempt may have taken effect. */
  let limitedMs = 0
  let isInDoubt = false
  /** The path for retries. A node refuses a publish if it may have forgotten its idempotency key by then. */
  const nextPath = (): string => {
    const isPublish = method === 'POST' && /^\/(topics\/|messages)/.test(path)
    const sentMs = Math.max(0, Math.ceil(ageMs() - limitedMs))
    return isPublish ? `${path}${path.includes('?') ? '&' : '?'}ageMs=${sentMs}` : path
  }
  const beforeWait = (ms: number, error: UnavailableError): number => {
    if (custom) return custom.beforeWait(ms, error)
    // A publisher's default only keeps retries within the time for which the broker remembers keys.
    const isPatient = retryTimeoutMs === PUBLISH_RETRY_TIMEOUT_MS && path.startsWith('/topics/')
    if (ageMs() + ms - (isPatient ? limitedMs : 0) > retryTimeoutMs) throw error
    return ms
  }
  let attempts = 0
  /** The user of the last attempt. */
  let user: string | undefined
  /** Once the request has had to wait, it is only sent in this user's name. */
  let sender: string | undefined
  const hasUserChanged = watchUser(tokens)
  const release = tokens.hold()
  const response = retry(context, {
    attempt: async (url, token, markHealthy) => {
      user = userOf(token)
      if (user !== (sender ?? user) || hasUserChanged()) throw userChanged()
      const response = await send(context, url, token, {
        ...init,
        ...custom?.content(user),
        path: attempts++ ? nextPath() : path,
      })
      markHealthy()
      return response
    },
    pause: async (ms, error) => {
      sender = user
      isInDoubt ||= error.status !== 429
      // A wait for a node that has failed comes with the error of the last attempt, too.
      if (!isInDoubt) limitedMs += Math.min(ms, error.retryMs)
      ms = beforeWait(ms, error)
      throwIfAborted(signal)
      states.reportFailure(ageMs() + ms, error)
      await sleep(clock, ms, signal)
      // The machine may have slept as well.
      beforeWait(0, error)
    },
    signal,
  })
  // The application's functions for addresses and tokens may be slow, so abort without waiting for them.
  return abortable(signal, response).finally(release)
}

export function userChanged(): ReplError {
  return new ReplError('user-changed', 'the request was made by the previous user')
}
