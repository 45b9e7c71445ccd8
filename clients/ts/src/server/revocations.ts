import {checkOptions} from '../basics/known-options.js'
import {ignore, send, type AnyClient} from '../functions/topics.js'
import {REQUEST_OPTION_NAMES, type RequestOptions} from '../requests/request.js'
import {idText, type Id} from './topic-name.js'

/**
 * Selects either all tokens that were issued to a user up to the revocation (`subject`), or the single token whose
 * `jti` claim is `tokenId`.
 */
export type RevokedTokens = {readonly subject: Id} | {readonly tokenId: string}

/**
 * Revokes tokens or a ticket (a short-lived credential for URLs), and ends the streams that use them. Requires the
 * `admin` permission. When you revoke all tokens of a user (`subject`), the call takes up to a second. Tokens that are
 * signed after the call has returned are valid.
 */
export async function revoke(
  client: AnyClient,
  target: RevokedTokens | {readonly ticket: string},
  options?: RequestOptions,
): Promise<void> {
  checkOptions('revoke', options, REQUEST_OPTION_NAMES)
  await send(client, 'POST', '/revocations', '', fieldsOf(target), options)
}

/**
 * Lifts (undoes) a revocation, if it exists. The revoked tokens become valid again, but tickets (short-lived
 * credentials for URLs) that were created with those tokens stay invalid. Requires the `admin` and `lift` permissions.
 */
export async function lift(client: AnyClient, target: RevokedTokens, options?: RequestOptions): Promise<void> {
  checkOptions('lift', options, REQUEST_OPTION_NAMES)
  const path = `/revocations?${new URLSearchParams(fieldsOf(target))}`
  await send(client, 'DELETE', path, '', undefined, options).catch(ignore('revocation-not-found'))
}

/** Converts a target to the API's fields. The broker checks that exactly one field is set. */
function fieldsOf(target: Readonly<Record<string, Id>>): Record<string, string> {
  if (typeof target !== 'object') throw new TypeError('name the tokens as {subject} or {tokenId}')
  return Object.fromEntries(
    Object.entries(target).map(([name, id]) => [name === 'tokenId' ? 'token' : name, idText(id)]),
  )
}
