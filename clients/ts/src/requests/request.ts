import {stopwatch} from '../basics/clock.js'
import {ReplError, type UnavailableError} from '../basics/error.js'
import {PUBLISH_RETRY_TIMEOUT_MS, UPLOAD_CHARS_PER_MS, WAKEUP_TIMEOUT_MS} from '../basics/limits.js'
import {abortable, forwardAbort, onAbort, sleep, throwIfAborted} from '../basics/signal.js'
import {send, type ApiResponse, type Request} from './http.js'
import type {Need} from './needs.js'
import type {RequestContext} from './request-context.js'
import {retry} from './retry.js'
import {userOf, watchUser} from './token.js'

/** Options of a request. */
export interface RequestOptions {
  /** Aborts the request. It may have taken effect anyway. */
  readonly signal?: AbortSignal
  /** The retry timeout, in milliseconds. Default 30,000. */
  readonly patienceMs?: number
}

export const REQUEST_OPTION_NAMES = ['signal', 'patienceMs'] as const

/** What sends requests: a client, or an application's wrapper of one. */
export interface Requester {
  request(request: Request): Promise<ApiResponse>
}

/** Lets a request change between its attempts. */
export interface Attempts {
  /** Returns the content of the next attempt, which is sent as this user. */
  content(user: string): Partial<Request>
  /**
   * Returns the delay before the next attempt, given the default delay `ms`. The retry timeout doesn't end such a
   * request: to give up, throw from this method or abort the request's signal.
   */
  waitMs(ms: number, error: UnavailableError): number
  /** Whether the retry timeout allows another attempt in `ms`. */
  hasTime(ms: number): boolean
}

/**
 * @internal Sends a request to one node after another, until one responds or the retry timeout expires.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws {UnavailableError} No node responded in time. The request may have taken effect anyway.
 * @throws {ReplError} `user-changed`: another user signed in while it waited. It may have taken effect before.
 * @throws {ReplError} `closed`: it is a write that only a cookie authenticates, and the client was closed.
 * @throws The signal's abort reason.
 */
export function request(
  context: RequestContext,
  {
    patienceMs: retryTimeoutMs = 30_000,
    shrink,
    onContentRejected,
    origin,
    sender = origin?.sender,
    failure,
    isOfPreviousUser,
    ...init
  }: Request,
  custom?: Attempts,
): Promise<ApiResponse> {
  const {clock, states, tokens, needs, timeoutMs, closing} = context
  const {method = 'GET', path} = init
  const isWrite = method !== 'GET'

  const abort = new AbortController()
  const {signal} = abort
  /** A client is often closed at sign-out, after which the browser would send the next user's cookie. */
  const abortIfCookieIsStale = (): void => {
    const isStale = isWrite && closing.signal.aborted && tokens.isAbsent() && context.sendsCookies()
    if (isStale) abort.abort(new ReplError('closed', 'a client with cookies stops at close(): await the call first'))
  }
  const stopWatchingClose = onAbort(closing.signal, abortIfCookieIsStale)
  const stopForwarding = forwardAbort(init.signal, abort)

  const ageMs = origin?.sentMs ?? stopwatch(clock)
  /** The time spent waiting after 429 responses, counted only while every attempt so far was rejected with 429. */
  let limitedMs = 0
  /**
   * How long the first attempt ran until its last received byte. This time doesn't count against the retry timeout,
   * which a slow download could otherwise use up before any retry.
   */
  let receivingMs = 0
  /** Whether an earlier attempt may have taken effect. */
  let isInDoubt = !!origin
  const sentMs = (): number => Math.max(0, Math.ceil(ageMs() - limitedMs))

  const isPublish = method === 'POST' && /^\/(topics\/|messages)/.test(path)
  /**
   * The path for retries. A publish includes its age, so that the node can reject a retry that is too old to be
   * recognized as a duplicate.
   */
  const retryPath = (): string => {
    if (!isPublish) return init.path
    return `${path}${path.includes('?') ? '&' : '?'}ageMs=${sentMs()}`
  }

  /** Returns how long to wait before the next attempt. Throws the error if the retry timeout doesn't allow that. */
  const waitMs = (ms: number, error: UnavailableError): number => {
    if (custom) return custom.waitMs(ms, error)

    // The default timeout of a publish ends its retries before the broker forgets the idempotency key. An attempt that
    // was rejected with 429 stores no key, so the wait after it doesn't count against that timeout.
    const hasDefaultTimeout = retryTimeoutMs === PUBLISH_RETRY_TIMEOUT_MS && path.startsWith('/topics/')
    const exemptMs = receivingMs + (hasDefaultTimeout ? limitedMs : 0)
    if (ageMs() + ms - exemptMs > retryTimeoutMs) throw error
    return ms
  }

  /**
   * Whether giving up on an attempt is harmless: it is a read or a publish, and the retry timeout leaves time for the
   * next one. Repeating another write, such as a deletion, could turn a success into an error.
   */
  const isRepeatable = (sent: Request): boolean => {
    const neededMs = 3 * WAKEUP_TIMEOUT_MS
    const hasTime = custom ? custom.hasTime(neededMs) : ageMs() + neededMs <= retryTimeoutMs
    return hasTime && (!isWrite || sent.expects === 'seq' || sent.expects === 'results')
  }

  let isRetry = isInDoubt
  let timeouts = 0
  /** The body of the last attempt. */
  let body = ''
  /** The user of the last attempt. */
  let user: string | undefined
  const hasUserChanged = watchUser(tokens)

  const need = needs ? needOf(init) : {}
  needs?.open.add(need)
  const release = tokens.hold()
  const {presumedUser} = tokens

  const response = retry(context, {
    attempt: async (url, token, markHealthy) => {
      abortIfCookieIsStale()
      throwIfAborted(signal)

      user = userOf(token)
      const isOtherUser = sender !== undefined && sender !== user
      if (isOtherUser || hasUserChanged() || isOfPreviousUser?.()) throw userChanged()

      const isFirst = !isRetry
      isRetry = true
      const sent = {...init, ...custom?.content(user), path: isFirst ? path : retryPath(), signal}
      body = sent.body ?? ''
      // Each timeout allows more time for the upload, since a single large message can't be split.
      const uploadMs = timeouts * Math.min(body.length / UPLOAD_CHARS_PER_MS, timeoutMs)
      const onChunk = (): void => {
        if (isFirst) receivingMs = ageMs()
      }

      try {
        const response = await (init.send ?? send)(context, url, token, sent, {
          uploadMs,
          onChunk,
          isRepeatable: () => isRepeatable(sent),
        })
        markHealthy()
        needs?.succeeded(need)
        return response
      } catch (error) {
        const {code, status, response} = error as UnavailableError
        // These failures suggest too much data for the link: the client's timeout, a server's timeout during the upload
        // (408), or a broken connection during a read.
        const mayBeTooLarge = code === 'timeout' || status === 408 || (code === 'unreachable' && !isWrite)
        if (mayBeTooLarge) {
          timeouts++
          Object.assign(init, shrink?.({sentMs, sender: user}))
        }

        // Retries bypass the cache, because a browser caches a gateway's 301 or 410 permanently.
        if (code === 'not-a-broker' && !response?.isBroker) Object.assign(init, {cache: 'no-store'})
        throw error
      }
    },
    pause: async (ms, error) => {
      // From the first backoff on, the request may be sent only as this user.
      sender ??= user ?? presumedUser
      isInDoubt ||= error.status !== 429
      if (!isInDoubt) limitedMs += Math.min(ms, error.retryMs)

      ms = waitMs(ms, error)
      throwIfAborted(signal)
      states.failed(ageMs() + ms, error)
      // A wake-up ends a backoff, but not a wait that the server has asked for.
      await sleep(error.retryMs ? clock : context.wakeups, ms, signal)
      // Check the retry timeout again, in case the device was suspended during the wait.
      waitMs(0, error)
    },
    kind() {
      if (onContentRejected && body.includes('\n')) return 'batch'
      return isPublish ? 'publish' : 'other'
    },
    method,
    failure,
    key: () => need.publish?.join() ?? path.replace(/\?.*/, ''),
    onContentRejected: ({status}) => onContentRejected?.(isInDoubt || !status ? {sentMs, sender: user} : undefined),
    signal,
  })

  // The application's functions for addresses and tokens may be slow, so abort without waiting for them.
  return abortable(signal, response).finally(() => {
    needs?.open.delete(need)
    stopWatchingClose()
    stopForwarding()
    release()
  })
}

export function userChanged(): ReplError {
  return new ReplError('user-changed', 'the request was made by the previous user')
}

/** The topics that a request reads or publishes to. The client never asks for the permission to manage one. */
function needOf({method = 'GET', path, topics = []}: Request): Need {
  const encoded = /^\/topics\/([^/?]+)/.exec(path)?.[1]
  const names = encoded ? [decodeURIComponent(encoded)] : topics
  if (method === 'GET') return {topics: names}
  return method === 'POST' ? {publish: names} : {}
}
