import {runCallback} from '../basics/callbacks.js'
import type {RefusedError, ReplError} from '../basics/error.js'
import type {ConnectionState} from '../requests/state.js'
import type {WakeupReason} from '../requests/wakeup.js'
import {isEmpty} from './selection.js'
import {createStart} from './start.js'
import type {StreamContext} from './stream-context.js'
import {createStreamGroup} from './stream-group.js'
import type {CreateStreamGroup, StreamGroup, Subscriber} from './subscriber.js'

/** Source of events for a client's subscriptions: its own streams, or a stream shared between tabs. */
export interface Transport {
  add(subscriber: Subscriber): void
  remove(subscriber: Subscriber): void
  /**
   * Returns a promise for each group of streams. It resolves when none of them uses an outdated token, or with an error
   * if the broker rejects the new one.
   */
  renewed(): Promise<ReplError | undefined>[]
  close(): void
}

/** The priority of states if streams serve several subscriptions: the client reports the state of its worst stream. */
const WORST_FIRST: readonly ConnectionState['kind'][] = ['denied', 'offline', 'connecting', 'catching-up', 'live']

/**
 * The priority of states with `streamPerSubscription`. Among a server's many streams, some are always connecting, so
 * `live` comes first. `denied` is left out, since a server has no user who could sign in.
 */
const LIVE_UNLESS_OFFLINE: readonly ConnectionState['kind'][] = ['offline', 'live', 'connecting', 'catching-up']

/**
 * Creates the transport of a client that opens its own streams. With `isSeparate`, each subscriber has its own stream.
 * There may then be thousands, so handling one stream's change must not loop over the others.
 */
export function createTransport(context: StreamContext, isSeparate?: boolean): Transport {
  const {tokens, states, wakeups} = context
  const subscribers = new Map<Subscriber, StreamGroup>()
  const order = isSeparate ? LIVE_UNLESS_OFFLINE : WORST_FIRST
  /** The states of all streams, grouped by priority. The first one is the client's state. */
  const ranked = order.map(() => new Set<ConnectionState>())
  let releaseToken: () => void
  let stopListening: () => void

  const all = (): StreamGroup[] => [...new Set(subscribers.values())]

  const changed = (before: readonly ConnectionState[], now: readonly ConnectionState[]): void => {
    for (const state of before) ranked[order.indexOf(state.kind)]?.delete(state)
    for (const state of now) ranked[order.indexOf(state.kind)]?.add(state)

    const [state] = ranked.find((states) => states.size > 0) ?? []
    if (state) states.set(state)
    else if (states.state.kind !== 'denied') states.set({kind: 'idle'})
  }

  const end = (subscriber: Subscriber, error?: RefusedError): void => {
    transport.remove(subscriber)
    runCallback(() => subscriber.end(error))
  }

  const refused = (lost: readonly Subscriber[], error: RefusedError, isLast: boolean): void => {
    const isDenied = isLast && !isSeparate && all().length < 2
    for (const subscriber of lost) end(subscriber, error)
    if (isDenied) states.set({kind: 'denied', error})
  }

  const wakeUp = (reason: WakeupReason): void => {
    const isInterrupted = reason !== 'resumed'
    if (isInterrupted) context.buffering.notBefore = 0
    for (const group of all()) group.wake(isInterrupted)
  }

  /** The groups that serve several subscribers, by the function that has created them. */
  const commonGroups = new Map<CreateStreamGroup, StreamGroup>()

  const groupFor = (subscriber: Subscriber): StreamGroup => {
    const create = subscriber.createOwnGroup ?? createStreamGroup
    const group = commonGroups.get(create) ?? create(context, changed, refused)
    if (!isSeparate) commonGroups.set(create, group)
    return group
  }

  const transport: Transport = {
    add(subscriber) {
      subscriber.start ??= createStart(context, subscriber)
      if (subscribers.size === 0) {
        releaseToken = tokens.hold(true)
        stopListening = wakeups.listen(wakeUp)
      }
      tokens.recordCall()
      if (tokens.isFetched) subscriber.generation = tokens.generation

      const group = groupFor(subscriber)
      subscribers.set(subscriber, group)
      if (isEmpty(subscriber.selection)) subscriber.ready()
      else group.add(subscriber)
    },
    remove(subscriber) {
      subscribers.get(subscriber)?.remove(subscriber)
      const wasSubscribed = subscribers.delete(subscriber)
      if (!wasSubscribed || subscribers.size > 0) return

      // Close the streams at once, since a subscriber that is added in this tick may be the next user's.
      for (const group of commonGroups.values()) group.close()
      releaseToken()
      stopListening()
    },
    renewed: () => all().map((group) => group.renewed()),
    close() {
      states.set({kind: 'closed'})
      for (const [subscriber] of subscribers) end(subscriber)
    },
  }

  tokens.listen((change) => {
    // With a stream per subscription, a token fetched for one of them must not reconnect all the others. Each stream
    // switches to the new token when its old one expires.
    if (isSeparate && change === 'token') return
    for (const group of all()) group.replace(change)
  })
  return transport
}
