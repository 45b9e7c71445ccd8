import type {
  Client,
  Cursor,
  Gap,
  ReplError,
  StartPosition,
  SubscribeOptions,
  Subscription,
  TopicSelection,
} from '../index.js'
import {createListeners, type Listeners} from './listeners.js'
import type {Row, MessageList} from './message-list.js'

/** What a component renders. Immutable: React compares it by identity. */
export interface View {
  readonly messages: readonly Row[]
  readonly isReady: boolean
  /** The latest report of missed messages. */
  readonly gap: Gap | undefined
  /** Whether a topic's final message was published. */
  readonly hasEnded: boolean
}

/** Messages of one subscription, as a store for `useSyncExternalStore`. */
export interface MessageStore extends Pick<Listeners, 'subscribe'> {
  /** Replaces the callbacks. */
  setOptions(options: SubscribeOptions): void
  snapshot(): View
  /** The view before the first message. */
  serverSnapshot(): View
}

/** `start` is the start position as JSON. With `waitsForReady`, past messages are only shown once all have arrived. */
export function createMessageStore(
  client: Client,
  selection: TopicSelection,
  start: string,
  shown: MessageList,
  waitsForReady: boolean,
): MessageStore {
  let options: SubscribeOptions = {}
  let subscription: Subscription | undefined
  let cursor: Cursor | undefined
  const first: View = {messages: shown.list(), isReady: false, gap: undefined, hasEnded: false}
  let view = first
  let isStale = false

  const change = (next: Partial<View>): void => {
    view = {...view, ...next}
    listeners.changed()
  }
  const changeMessages = (): void => {
    isStale = true
    listeners.changed()
  }

  const listeners = createListeners(() => {
    // Resume where it was: React mounts components again in strict mode, or when they were hidden.
    cursor = subscription?.cursor ?? cursor
    subscription = client.subscribe(
      selection,
      (message) => {
        shown.add(message)
        changeMessages()
      },
      {
        from: cursor ? {after: cursor} : parseFrom(start),
        onGap(gap) {
          change({gap})
          options.onGap?.(gap)
        },
        onDeleted(topic) {
          shown.delete(topic)
          changeMessages()
          options.onDeleted?.(topic)
        },
        onEnd(topic) {
          change({hasEnded: true})
          options.onEnd?.(topic)
        },
        ...(options.onError ? {onError: (error: ReplError) => options.onError?.(error)} : {}),
      },
    )
    subscription.ready.then(
      () => change({isReady: true}),
      () => {},
    )
    return subscription
  })

  return {
    setOptions(next) {
      options = next
    },
    subscribe: listeners.subscribe,
    snapshot() {
      if (isStale && (view.isReady || !waitsForReady)) {
        view = {...view, messages: shown.list()}
        isStale = false
      }
      return view
    },
    serverSnapshot: () => first,
  }
}

/** Restores the `Date` that JSON turned into text. */
function parseFrom(text: string): StartPosition {
  const from = JSON.parse(text) as StartPosition | {since: string}
  return typeof from === 'object' && 'since' in from ? {since: new Date(from.since)} : from
}
