import type {Request} from './http.js'
import type {TokenReason} from './token.js'

/** What the client asks its `tokenFor` function for. The names come from the page, so a backend must check each. */
export interface TokenRequest {
  readonly reason: TokenReason
  /** The topics that the client reads by name: by subscribing, watching presence, or requesting history. */
  readonly subscribe: string[]
  /** The topics of pending publishes, followed by the last ten that the client has published to. */
  readonly publish: string[]
}

/** A page that publishes to a few topics in turn would otherwise need a new token for each message. */
const RECENT_TOPICS_MAX = 10

/**
 * The topics that one subscription or request needs a permission for. Patterns are left out: the broker narrows them to
 * what a token allows, so no rejection would show that a permission is missing.
 */
export type Need = Partial<Record<'topics' | 'presence' | 'publish', readonly string[]>>

/** The topics that a client's next token should allow. */
export interface Needs {
  /** Those of the open subscriptions and pending requests. */
  readonly open: Set<Need>
  /** The topics of the last successful publishes, newest first. */
  recent: string[]
}

export function tokenRequest({open, recent}: Needs, reason: TokenReason): TokenRequest {
  const all: Need[] = [...open, {publish: recent}]
  return {
    reason,
    subscribe: [...new Set(all.flatMap(({topics = [], presence = []}) => [...topics, ...presence]))],
    publish: [...new Set(all.flatMap(({publish = []}) => publish))],
  }
}

export function recordSuccess(needs: Needs, {publish = []}: Need): void {
  needs.recent = [...new Set([...publish, ...needs.recent])].slice(0, RECENT_TOPICS_MAX)
}

/** @internal Requests that manage a topic need a permission that the client never asks for. */
export function needOf({method = 'GET', path, topics = []}: Request): Need {
  const encoded = /^\/topics\/([^/?]+)/.exec(path)?.[1]
  const names = encoded ? [decodeURIComponent(encoded)] : topics
  if (method === 'GET') return {topics: names}
  return method === 'POST' ? {publish: names} : {}
}
