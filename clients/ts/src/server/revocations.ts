import {ignore, send, type AnyClient, type RequestOptions} from '../topics.js'
import {idText, type Id} from './topic-name.js'

/** All tokens that a user has been given until the revocation, or the one with this `jti`. */
export type RevokedTokens = {readonly subject: Id} | {readonly tokenId: string}

/**
 * Revokes tokens or a ticket, and ends their streams. Needs `admin`. For a subject it takes up to a second; tokens that
 * are signed afterwards are valid.
 */
export async function revoke(
  client: AnyClient,
  target: RevokedTokens | {readonly ticket: string},
  options?: RequestOptions,
): Promise<void> {
  await send(client, 'POST', '/revocations', '', fieldsOf(target), options)
}

/** Lifts a revocation, if there is one: its tokens are valid again, but not their tickets. Needs `admin` and `lift`. */
export async function lift(client: AnyClient, target: RevokedTokens, options?: RequestOptions): Promise<void> {
  const path = `/revocations?${new URLSearchParams(fieldsOf(target))}`
  await send(client, 'DELETE', path, '', undefined, options).catch(ignore('revocation-not-found'))
}

/** The broker checks that there is exactly one. */
function fieldsOf(target: Readonly<Record<string, Id>>): Record<string, string> {
  if (typeof target !== 'object') throw new TypeError('name the tokens as {subject} or {tokenId}')
  return Object.fromEntries(
    Object.entries(target).map(([name, id]) => [name === 'tokenId' ? 'token' : name, idText(id)]),
  )
}
