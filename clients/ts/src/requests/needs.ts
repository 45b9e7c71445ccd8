import type {TokenReason} from './token.js'

/** What the client asks its `tokenFor` function for. The names come from the page, so a backend must check each. */
export interface TokenRequest {
  readonly reason: TokenReason
  /** The topics that the client reads by name: by subscribing, watching presence, or requesting history. */
  readonly subscribe: string[]
  /** The topics of pending publishes, followed by the last ten that the client has published to. */
  readonly publish: string[]
}

/** How many recent publish topics a token keeps. Otherwise, alternating topics would need a token for each message. */
const RECENT_TOPICS_MAX = 10

/**
 * The topics that one subscription or request needs a permission for. Patterns are left out: the broker narrows them to
 * what a token allows, so no rejection would show that a permission is missing.
 */
export type Need = Partial<Record<'topics' | 'presence' | 'publish', readonly string[]>>

/** The topics that a client's next token should allow. */
export interface Needs {
  /** The needs of the open subscriptions and pending requests. */
  readonly open: Set<Need>
  /** The `subscribe` topics of the latest token request. */
  asked: readonly string[]
  /**
   * Whether the broker rejected the current token the last time that a topic was added. If so, the client fetches a
   * token for the next new topic without waiting for the rejection.
   */
  expectsRejection?: boolean
  /** Records a successful request. */
  succeeded(need: Need): void
  /** Asks the application for a token that allows these topics. */
  fetch(reason: TokenReason): string | Promise<string>
}

export function createNeeds(tokenFor: (request: TokenRequest) => string | Promise<string>): Needs {
  const open = new Set<Need>()
  /** The topics of the last successful publishes, newest first. */
  let recent: string[] = []

  const needs: Needs = {
    open,
    asked: [],
    succeeded({publish = []}) {
      recent = [...new Set([...publish, ...recent])].slice(0, RECENT_TOPICS_MAX)
    },
    fetch(reason) {
      needs.asked = [...open].flatMap(readTopicsOf)
      return tokenFor({
        reason,
        subscribe: [...new Set(needs.asked)],
        publish: [...new Set([...open, {publish: recent}].flatMap(({publish = []}) => publish))],
      })
    },
  }
  return needs
}

export function readTopicsOf({topics = [], presence = []}: Need): string[] {
  return [...topics, ...presence]
}
