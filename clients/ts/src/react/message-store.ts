import {report} from '../basics/callbacks.js'
import {RefusedError} from '../basics/error.js'
import {contextOf} from '../client/internals.js'
import type {Client, Cursor, Gap, StartPosition, SubscribeOptions, Subscription, TopicSelection} from '../index.js'
import type {KnownValues} from '../latest/latest-values.js'
import {createListeners} from './listeners.js'
import type {Row, MessageList} from './message-list.js'
import type {Store} from './use-store.js'

/** What a component renders. Immutable: React compares it by identity. */
export interface View {
  readonly messages: readonly Row[]
  readonly isReady: boolean
  /** The latest report of missed messages. */
  readonly gap: Gap | undefined
  /** Whether a topic's final message was published. */
  readonly hasEnded: boolean
  /** Why the broker rejected the subscription. */
  readonly error?: RefusedError
}

/** Messages of one subscription, as a store for `useSyncExternalStore`. */
export interface MessageStore extends Store<View> {
  /** Replaces the callbacks. */
  setOptions(options: SubscribeOptions): void
}

/** Where a hook starts: at its option `from` or `latest`. */
export type StoreStart = StartPosition | 'latest'

/** With `waitsForReady`, past messages are only shown once all have arrived. */
export function createMessageStore(
  client: Client,
  selection: TopicSelection,
  from: StoreStart,
  shown: MessageList,
  waitsForReady: boolean,
): MessageStore {
  let options: SubscribeOptions = {}
  let subscription: Subscription | undefined
  let cursor: Cursor | undefined
  const known: KnownValues = new Map()

  const first: View = {messages: shown.list(), isReady: false, gap: undefined, hasEnded: false}
  let view = first
  /** The empty view that replaces `view` after a rejection, so that a user who lost access sees no messages. */
  let refused: View | undefined
  /** Whether the list has changes that `view` lacks. */
  let isStale = false

  /**
   * Whether the hook starts at `now` or at a cursor. After the cluster is restored from a backup, neither identifies
   * the original start any more, so `startOver` subscribes from a timestamp instead.
   */
  const isRelative = from === 'now' || 'after' in Object(from)
  /** When the first message was created, and when the hook was first ready, by the broker's clock. */
  let firstMessageAt: string | undefined
  let readyAt: number | undefined

  const change = (next: Partial<View>): void => {
    view = {...view, ...next}
    listeners.changed()
  }

  const changeMessages = (): void => {
    isStale = true
    listeners.changed()
  }

  /**
   * Clears the list and subscribes again after the cluster was restored from a backup. The list may show messages that
   * no longer exist, and the old subscription would replay the whole history, ignoring `from`.
   */
  const startOver = (): void => {
    if (!shown.clear) return

    if (isRelative) {
      const startedAt = firstMessageAt ?? readyAt
      if (!startedAt) return
      from = {since: new Date(startedAt)}
    }

    shown.clear()
    change({...first, messages: shown.list()})
    subscription = undefined
    cursor = undefined
    listeners.reopen()
  }

  const listeners = createListeners(() => {
    // Resume from the last cursor, since React mounts components again in strict mode, or after they were hidden.
    cursor = subscription?.cursor ?? cursor
    subscription = client.subscribe(
      selection,
      (message) => {
        firstMessageAt ??= message.createdAt
        shown.add(message)
        changeMessages()
      },
      {
        ...(from === 'latest' ? {latest: true, knownValues: known} : {from: cursor ? {after: cursor} : from}),
        onGap(gap) {
          if (gap.reason === 'epoch') startOver()
          if (options.ignoreGaps) return
          change({gap})
          const onGap = options.onGap ?? contextOf(client)?.onGap
          onGap?.(gap)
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
        onError(error) {
          if (error instanceof RefusedError) refused = {...first, messages: [], error}
          else if (!options.onError) report(error)
          listeners.changed()
          options.onError?.(error)
        },
      },
    )

    subscription.ready.then(
      () => {
        if (isRelative) readyAt ??= client.now()
        refused = undefined
        change({isReady: true})
      },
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
        const messages = shown.list()
        if (messages !== view.messages) view = {...view, messages}
        isStale = false
      }
      return refused ?? view
    },
    serverSnapshot: () => first,
    hasData: () => view.isReady || known.size > 0 || !!(subscription?.cursor ?? cursor),
  }
}
