import {retry} from './retry.js'
import type {Context} from './context.js'
import {ask, type Answer, type Request} from './http.js'
import {abortable, sleep} from './signal.js'

/**
 * Sends a request until a node answers, to another one each time.
 *
 * @throws {RefusedError} Retrying can't help.
 * @throws {UnavailableError} No node answered in time. The request may have taken effect anyway.
 * @throws The signal's reason.
 */
export function request(context: Context, {patienceMs = 30_000, ...wanted}: Request): Promise<Answer> {
  const {clock, states} = context
  const {signal, method, path} = wanted
  const [now, date] = [clock.now(), clock.date()]
  /** By the clock that has gone further: one may stand still while the machine sleeps, the other may be set back. */
  const ageMs = (): number => Math.max(clock.now() - now, clock.date() - date)
  /** Path of further attempts. A node refuses a publish if it may have forgotten its idempotency key by then. */
  const nextPath = (): string => {
    const isPublish = method === 'POST' && path.startsWith('/topics/')
    return isPublish ? `${path}${path.includes('?') ? '&' : '?'}ageMs=${Math.ceil(ageMs())}` : path
  }
  let attempts = 0
  const answer = retry(context, {
    attempt: async (url, token, served) => {
      const answer = await ask(context, url, token, attempts++ ? {...wanted, path: nextPath()} : wanted)
      served()
      return answer
    },
    pause: async (ms, error) => {
      const nextMs = ageMs() + ms
      if (nextMs > patienceMs) throw error
      states.failing(nextMs, error)
      await sleep(clock, ms, signal)
      // The machine may have slept as well.
      if (ageMs() > patienceMs) throw error
    },
    signal,
  })
  // The application's functions for addresses and tokens may be slow, so abort without waiting for them.
  return abortable(signal, answer)
}
