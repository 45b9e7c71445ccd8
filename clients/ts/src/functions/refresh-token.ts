import {UnavailableError} from '../basics/error.js'
import {abortable, within} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import {internals} from '../client/internals.js'

/**
 * Tells a client that the user's permissions have changed, or that somebody signed in or out. The client fetches a new
 * token at once, and its subscriptions continue without a gap. Subscriptions that the new token doesn't allow are
 * ended. Later requests and subscriptions never use the old token. If users authenticate with a session cookie instead
 * of a token, the client reopens its streams.
 *
 * Resolves when no stream uses the old token any more. An idle client fetches nothing until it is used.
 *
 * @throws {RefusedError} The broker rejects the new token. Subscriptions continue with the old token while it is valid.
 * @throws The error that the `token` function throws, or an {@link UnavailableError} if a stream still uses the old
 * token after the request timeout (`answerMs`). In both cases, the client keeps trying in the background.
 */
export async function refreshToken(client: Pick<Client, 'onState'>): Promise<void> {
  const parts = internals.get(client.onState)
  if (!parts) throw new TypeError('refreshToken needs a client of createClient or createSharedClient')
  const [{tokens, renewals, clock, timeoutMs, closing}, transport] = parts
  const isIdle = !tokens.holders

  tokens.refreshes++
  tokens.session = {}
  tokens.presumedUser = undefined
  tokens.retryAt = 0
  // Reset the rate limits on token fetches: a new token may help now, even if earlier ones were rejected.
  renewals.clear()
  tokens.discard('expiring')

  // A change of user is normally detected by comparing the `sub` claims of the old and the new token. Assume a change
  // if that is impossible, because the client is idle and fetches no token, or knows no `sub`.
  if (isIdle || !tokens.user) tokens.notify('user')
  tokens.notify('refresh')
  if (isIdle) return

  const release = tokens.hold()
  try {
    await abortable(closing.signal, tokens.get())
    const timeout = new UnavailableError('timeout', 'a stream has the old token')
    const errors = await within(clock, timeoutMs, Promise.all(transport.renewed()), timeout)
    for (const error of errors) if (error) throw error
  } catch (error) {
    // A closed client has no stream that could use the old token.
    if (!closing.signal.aborted) throw error
  } finally {
    release()
  }
}
