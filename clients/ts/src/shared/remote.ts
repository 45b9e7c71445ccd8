import {runCallback} from '../basics/callbacks.js'
import type {ReplError} from '../basics/error.js'
import {onAbort, sleep} from '../basics/signal.js'
import type {Context} from '../client/context.js'
import type {ClientOptions} from '../client/options.js'
import type {Gap, Message} from '../protocol/message.js'
import type {PresenceSnapshot} from '../protocol/presence-snapshot.js'
import type {Need} from '../requests/needs.js'
import {retry} from '../requests/retry.js'
import {FETCH_CANCELLED, type TokenReason} from '../requests/token.js'
import type {WakeupReason} from '../requests/wakeup.js'
import {createStart} from '../streams/start.js'
import type {Subscriber} from '../streams/subscriber.js'
import type {Transport} from '../streams/transport.js'
import {unpackError, unpackState, type SubscriptionEvent, type HubOptions, type ToHub, type ToTab} from './protocol.js'
import {VERSION} from './version.js'

/** A tab's transport. Its events come from the hub: the worker or tab that owns the shared stream. */
export interface HubTransport extends Transport {
  /** The current hub; empty until it has replied. */
  readonly hub: string
  /** Connects to a hub through `post`. Its replies go to `receive`. */
  attach(post: (message: ToHub) => void): void
  /** Sends another `hello` as a heartbeat. Returns how many earlier ones are unanswered. */
  ping(): number
  receive(message: ToTab): void
}

/**
 * Creates the transport of a tab that shares a stream. Each user has their own hub, so `connect` is called once the tab
 * has a subscription and its token. `user` is empty if the tab sends no credentials, and `undefined` if they don't show
 * the user. `left` aborts when the user changes, or the last subscription ends.
 */
export function createHubTransport(
  options: ClientOptions,
  context: Context,
  connect: (user: string | undefined, left: AbortSignal) => void,
): HubTransport {
  const {states, tokens, needs, clock, wakeups} = context
  const subscribers = new Map<number, Subscriber>()
  const ids = new WeakMap<Subscriber, number>()
  /** The subscriptions that the hub doesn't know yet. */
  let unsent = new Map<number, Subscriber>()
  /** The functions that resolve the pending calls of `renewed`. */
  const renewals: ((error?: ReplError) => void)[] = []

  let post: (message: ToHub) => void = () => {}
  let hub = ''
  let lastSubscriptionId = 0
  let unanswered = 0
  /** A lower bound for how far the hub's monotonic clock is ahead of this tab's. */
  let hubAheadMs = -Infinity
  /** Set while the tab is connected to a hub. Aborting it disconnects the tab. */
  let link: AbortController | undefined
  let linkedUser: string | undefined
  let syncing: AbortController | undefined
  let releaseToken: () => void
  /** Whether the hub has yet to be told that rights have changed. */
  let mustRefresh = false
  /**
   * Counts changes of user, to detect a backend that names a new user in every token. It is reset when the broker
   * accepts or denies a token, and when the application subscribes or calls `refreshToken`.
   */
  let untriedUsers = 0

  const identifyUser = (): string | undefined => {
    const isAnonymous = tokens.isAbsent() && !context.sendsCookies()
    return tokens.user || options.as || (isAnonymous ? '' : undefined)
  }

  /** Waits for the token, connects to the hub if necessary, and sends it any pending refresh and new subscriptions. */
  const sync = (): void => {
    syncing?.abort()
    if (subscribers.size === 0) return
    syncing = new AbortController()
    const {signal} = syncing

    const attempt = async (_url: string, token: string | undefined): Promise<void> => {
      if (!link) {
        link = new AbortController()
        onAbort(link.signal, wakeups.listen(forwardWakeup))
        linkedUser = identifyUser()
        connect(linkedUser, link.signal)
      }
      if (!hub) return

      if (mustRefresh) post({kind: 'refresh', token})
      mustRefresh = false

      // A subscription resumes from its cursor, if it has one.
      for (const [at, {selection, from, createOwnGroup, cursor, start}] of unsent) {
        const call = start && {
          calledAt: clock.now() + hubAheadMs - start.ageMs(),
          acknowledged: start.newest?.id,
          createdAt: start.newest?.createdAt,
        }
        post({kind: 'add', at, selection, from: cursor ? {after: cursor} : from, isLatest: !!createOwnGroup, call})
      }
      unsent.clear()
    }

    const pause = (retryMs: number, error: ReplError): Promise<void> => {
      if (!hub) states.set({kind: 'offline', retryMs, error})
      return sleep(wakeups, retryMs, signal)
    }
    retry(context, {attempt, pause, signal}).catch(() => {})
  }

  /** The hub checks the clocks itself, so that it reconnects only once after a sleep, however many tabs report it. */
  const forwardWakeup = (reason: WakeupReason): void => post({kind: 'wake', networkChanged: reason === 'network'})

  const leave = (): void => {
    post({kind: 'bye'})
    link?.abort()
    link = undefined
  }

  const settleRenewals = (error?: ReplError): void => {
    for (const settle of renewals.splice(0)) settle(error)
  }

  const drop = (subscriptionId: number): void => {
    unsent.delete(subscriptionId)
    const wasSubscribed = subscribers.delete(subscriptionId)
    if (!wasSubscribed || subscribers.size > 0) return

    syncing?.abort()
    releaseToken()
    // Disconnect only after this tick, because a page that navigates subscribes again at once. If this tab owns the
    // shared stream, disconnecting would interrupt the other tabs too.
    queueMicrotask(() => {
      if (subscribers.size > 0) return
      leave()
      settleRenewals()
      if (states.state.kind !== 'denied') states.set({kind: 'idle'})
    })
  }

  const dispatch = ([subscriptionId, what, value]: SubscriptionEvent): void => {
    const subscriber = subscribers.get(subscriptionId)
    if (!subscriber) return

    if (what === 'message') {
      subscriber.cursor = (value as Message).id
      subscriber.message(value as Message)
    } else if (what === 'ready') {
      subscriber.cursor = value as string | undefined
      subscriber.ready()
    } else if (what === 'seen') {
      subscriber.presence(value as PresenceSnapshot)
    } else if (what === 'gap') {
      subscriber.gap(value as Gap)
    } else if (what === 'deleted') {
      subscriber.deleted(value as string)
    } else if (what === 'reset') {
      subscriber.reset?.()
    } else if (what === 'ended') {
      subscriber.topicEnded(value as string)
    } else {
      drop(subscriptionId)
      subscriber.end(value === undefined ? undefined : unpackError(value))
    }
  }

  const resolveOption = async (what: 'url' | 'token', reason: string | undefined, need: Need): Promise<unknown> => {
    if (what === 'url') return typeof options.url === 'function' ? options.url() : options.url
    if (subscribers.size === 0) throw new Error('the tab is leaving')

    // Reuse the current token for the hub's first request, or if the backend names a new user in every token. Each user
    // has their own hub, so fetching more such tokens would make the tab switch hubs forever.
    if (reason === 'first' || untriedUsers > 1) return tokens.get()

    // For an expiring token, reuse a fetch that this tab has in progress. That doesn't work with `tokenFor`, because
    // the tab's own fetch doesn't ask for the other tabs' topics.
    if (reason === 'expiring' && !needs) return tokens.renew()
    needs?.open.add(need)
    return tokens.prefetch(reason as TokenReason).finally(() => needs?.open.delete(need))
  }

  const answer = (question: ToTab & {kind: 'ask'}): void => {
    const reply = (result: object): void => {
      // If the tab has left that hub meanwhile, the token may be the next user's.
      if (question.hub === hub) post({kind: 'answer', to: question.id, ...result})
    }

    resolveOption(question.what, question.reason, question.selection).then(
      (value) => reply({value}),
      // A page that replaces its only subscription is idle for a moment, which cancels the fetch. Fetch again then.
      (error) => (error === FETCH_CANCELLED ? answer(question) : reply({error: String(error)})),
    )
  }

  const ping = (): number => {
    const {keepAliveMs, answerMs, backoffMinMs, backoffMaxMs} = options
    const sent: HubOptions = {
      hasToken: tokens.isFetched || options.token !== undefined,
      hasTokenFunction: tokens.isFetched,
      hasTokenFor: !!needs,
      hasMetBroker: states.hasMetBroker,
      as: options.as,
      compress: options.compress,
      credentials: options.credentials,
      transport: options.transport,
      numbers: {keepAliveMs, answerMs, backoffMinMs, backoffMaxMs} as HubOptions['numbers'],
    }
    post({kind: 'hello', version: VERSION, options: sent})
    return unanswered++
  }

  tokens.listen((change) => {
    // A token that names no user is no change of user, but it must not reach the hub of anonymous tabs.
    const isSameHub = !link || identifyUser() === linkedUser
    if (change === 'token' && isSameHub) return

    if (change === 'refresh') {
      untriedUsers = 0
      mustRefresh = true
    } else {
      untriedUsers++
      leave()
    }
    sync()
  })

  return {
    get hub() {
      return hub
    },
    add(subscriber) {
      subscriber.start = createStart(context, subscriber)
      if (subscribers.size === 0) releaseToken = tokens.hold(true)
      untriedUsers = 0

      lastSubscriptionId++
      subscribers.set(lastSubscriptionId, subscriber)
      ids.set(subscriber, lastSubscriptionId)
      unsent.set(lastSubscriptionId, subscriber)
      sync()
    },
    remove(subscriber) {
      const subscriptionId = ids.get(subscriber)
      if (!subscriptionId || !subscribers.has(subscriptionId)) return
      post({kind: 'remove', at: subscriptionId})
      drop(subscriptionId)
    },
    renewed: () => (subscribers.size > 0 ? [new Promise((resolve) => renewals.push(resolve))] : []),
    close() {
      states.set({kind: 'closed'})
      for (const [subscriptionId, subscriber] of subscribers) {
        drop(subscriptionId)
        runCallback(() => subscriber.end())
      }
      leave()
    },
    attach(next) {
      post = next
      hub = ''
      hubAheadMs = -Infinity
      unanswered = 0
      ping()
    },
    ping,
    receive(message) {
      // Only the first `welcome` selects the hub, since a former hub may still answer pings from while it was frozen.
      if (message.kind === 'welcome' && !hub) {
        hub = message.hub
        unsent = new Map(subscribers)
        // Repeat a `refresh` that the former hub has left unanswered.
        mustRefresh ||= renewals.length > 0
        sync()
      }
      if (message.hub !== hub) return
      unanswered = 0

      if (message.kind === 'welcome') {
        // Estimate the offset of the hub's clock.
        hubAheadMs = Math.max(hubAheadMs, message.now - clock.now())
      } else if (message.kind === 'state') {
        // How far the broker's clock is ahead of this machine's.
        states.aheadMs = message.aheadMs
        states.hasMetBroker ||= 'url' in message.state
        states.set(unpackState(message.state))
        if (states.state.kind === 'live' || states.state.kind === 'denied') untriedUsers = 0
      } else if (message.kind === 'refreshed') {
        settleRenewals(message.error && unpackError(message.error))
      } else if (message.kind === 'events') {
        for (const event of message.events) runCallback(() => dispatch(event))
      } else if (message.kind === 'ask') {
        answer(message)
      }
    },
  }
}
