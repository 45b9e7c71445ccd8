import {retry} from './retry.js'
import {stopwatch} from './clock.js'
import type {Context} from './context.js'
import {ReplError, type UnavailableError} from './error.js'
import {send, type ApiResponse, type Request} from './http.js'
import {UPLOAD_CHARS_PER_MS} from './limits.js'
import {needOf} from './needs.js'
import {PUBLISH_RETRY_TIMEOUT_MS} from './publish.js'
import {abortable, sleep, throwIfAborted} from './signal.js'
import {userOf, watchUser} from './token.js'

/** Lets a request change between its attempts. */
export interface Attempts {
  /** What to send now, in this user's name. */
  content(user: string): Partial<Request>
  /** Returns how long to wait instead of `ms`. It replaces the retry timeout: to give up, throw or abort. */
  waitMs(ms: number, error: UnavailableError): number
}

/**
 * Sends a request to one node after another, until one responds or the retry timeout expires.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws {UnavailableError} No node responded in time. The request may have taken effect anyway.
 * @throws {ReplError} `user-changed`: another user signed in while it waited. It may have taken effect before.
 * @throws The signal's abort reason.
 */
export function request(
  context: Context,
  {patienceMs: retryTimeoutMs = 30_000, shrink, onContentRejected, origin, isOfPreviousUser, ...init}: Request,
  custom?: Attempts,
): Promise<ApiResponse> {
  const {clock, states, tokens, needs, timeoutMs} = context
  const {signal, method, path} = init
  const ageMs = origin?.[0] ?? stopwatch(clock)
  /** How long a rate limit has held it back, before any attempt may have taken effect. */
  let limitedMs = 0
  /** For how long the response to the first attempt was arriving. On a slow link, that may outlast the retry timeout. */
  let receivingMs = 0
  let isInDoubt = !!origin
  const sentMs = (): number => Math.max(0, Math.ceil(ageMs() - limitedMs))
  const isPublish = method === 'POST' && /^\/(topics\/|messages)/.test(path)
  /** The path for retries. A node refuses a publish if it may have forgotten its idempotency key by then. */
  const nextPath = (): string => (isPublish ? `${path}${path.includes('?') ? '&' : '?'}ageMs=${sentMs()}` : init.path)
  const waitMs = (ms: number, error: UnavailableError): number => {
    if (custom) return custom.waitMs(ms, error)
    // A publisher's default only keeps retries within the time for which the broker remembers keys.
    const isPatient = retryTimeoutMs === PUBLISH_RETRY_TIMEOUT_MS && path.startsWith('/topics/')
    if (ageMs() + ms - receivingMs - (isPatient ? limitedMs : 0) > retryTimeoutMs) throw error
    return ms
  }
  let isRetry = isInDoubt
  let timeouts = 0
  /** The body of the last attempt. */
  let body = ''
  /** The user of the last attempt. */
  let user: string | undefined
  /** Once the request has had to wait, it is only sent in this user's name. */
  let sender = origin?.[1]
  const hasUserChanged = watchUser(tokens)
  const need = needs ? needOf(init) : {}
  needs?.open.add(need)
  const release = tokens.hold()
  const {presumedUser} = tokens
  const response = retry(context, {
    attempt: async (url, token, markHealthy) => {
      user = userOf(token)
      if (user !== (sender ?? user) || hasUserChanged() || isOfPreviousUser?.()) throw userChanged()
      const isFirst = !isRetry
      isRetry = true
      const sent = {...init, ...custom?.content(user), path: isFirst ? path : nextPath()}
      body = sent.body ?? ''
      // For what can't shrink, such as one large message.
      const uploadMs = timeouts * Math.min(body.length / UPLOAD_CHARS_PER_MS, timeoutMs)
      try {
        const response = await send(context, url, token, sent, uploadMs, () => isFirst && (receivingMs = ageMs()))
        markHealthy()
        needs?.succeeded(need)
        return response
      } catch (error) {
        const {code, status, response} = error as UnavailableError
        // A proxy or a node may give up on a slow upload first, and a long download is likelier to break.
        if (code === 'timeout' || status === 408 || (code === 'unreachable' && !method)) {
          timeouts++
          Object.assign(init, shrink?.([sentMs, user]))
        }
        // A browser keeps a gateway's 301 or 410 for good.
        if (code === 'not-a-broker' && !response?.isBroker) Object.assign(init, {cache: 'no-store'})
        throw error
      }
    },
    pause: async (ms, error) => {
      sender ??= user ?? presumedUser
      isInDoubt ||= error.status !== 429
      if (!isInDoubt) limitedMs += Math.min(ms, error.retryMs)
      ms = waitMs(ms, error)
      throwIfAborted(signal)
      states.failed(ageMs() + ms, error)
      await sleep(clock, ms, signal)
      // The machine may have slept as well.
      waitMs(0, error)
    },
    kind: () => (onContentRejected && body.includes('\n') ? 'batch' : isPublish ? 'publish' : 'other'),
    method: method ?? 'GET',
    key: () => need.publish?.join() ?? path.replace(/\?.*/, ''),
    onContentRejected: ({status}) => onContentRejected?.(isInDoubt || !status ? [sentMs, user] : undefined),
    signal,
  })
  // The application's functions for addresses and tokens may be slow, so abort without waiting for them.
  return abortable(signal, response).finally(() => {
    needs?.open.delete(need)
    release()
  })
}

export function userChanged(): ReplError {
  return new ReplError('user-changed', 'the request was made by the previous user')
}
