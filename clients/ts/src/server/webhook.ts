import type {Gap, Message} from '../protocol/message.js'
import type {InputOf, NamesOf, TopicMap} from '../protocol/topic-map.js'

/**
 * The body of a webhook's request, once a Standard Webhooks library has verified its signature. The message values have
 * not been validated against a schema.
 */
export interface WebhookBody<Topics extends TopicMap = TopicMap> {
  /** Up to 100 messages, in order. A message may be delivered again, with the same `id`. */
  readonly messages: readonly {
    [Key in keyof Topics & string]: Message<InputOf<Topics, Key>, NamesOf<Key>>
  }[keyof Topics & string][]
  /** Present only if earlier messages were lost. */
  readonly gap?: WebhookGap
}

export interface WebhookGap extends Omit<Gap, 'reason'> {
  /** One of the reasons that a subscription's gap can have, or `skipped` if an operator has skipped a message. */
  readonly reason: Gap['reason'] | 'skipped'
  /** If set, topics that aren't listed in `topics` may be affected too. */
  readonly truncated?: true
}
