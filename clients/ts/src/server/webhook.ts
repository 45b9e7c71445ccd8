import type {Gap, Message} from '../message.js'
import type {InputOf, NamesOf, TopicMap} from '../topic-map.js'

/** The body of a webhook's request, once a library of Standard Webhooks has verified it. No schema has checked it. */
export interface WebhookBody<Topics extends TopicMap = TopicMap> {
  /** Up to 100 messages, in order. A message may be delivered again, with the same `id`. */
  readonly messages: readonly {
    [Key in keyof Topics & string]: Message<InputOf<Topics, Key>, NamesOf<Key>>
  }[keyof Topics & string][]
  /** Present only if earlier messages were lost. */
  readonly gap?: WebhookGap
}

export interface WebhookGap extends Omit<Gap, 'reason'> {
  /** As for a subscription, or `skipped`: an operator has skipped a message. */
  readonly reason: Gap['reason'] | 'skipped'
  /** Topics that aren't listed may be affected too. */
  readonly truncated?: true
}
