import type {Context} from './context.js'
import type {RefusedError, ReplError} from './error.js'
import {isEmpty} from './selection.js'
import {createStart} from './start.js'
import type {ConnectionState} from './state.js'
import {createStreams, type Streams} from './streams.js'
import {runCallback, type Subscriber} from './subscriber.js'
import {onWakeup} from './wakeup.js'

/** Source of events for a client's subscriptions: its own streams, or a stream shared between tabs. */
export interface Transport {
  add(subscriber: Subscriber): void
  remove(subscriber: Subscriber): void
  /** Each resolves when its streams use no outdated token, or with an error if the broker refuses the new one. */
  renewed(): Promise<ReplError | undefined>[]
  close(): void
}

/** A page is in the state of its worst stream. */
const WORST_FIRST: readonly ConnectionState['kind'][] = ['denied', 'offline', 'connecting', 'catching-up', 'live']

/** In a server, somebody is always connecting or catching up, and nobody can sign in after a denial. */
const LIVE_UNLESS_OFFLINE: readonly ConnectionState['kind'][] = ['offline', 'live', 'connecting', 'catching-up']

/**
 * A client's own streams. All subscribers share them, or with `isSeparate`, each has its own. Then there may be
 * thousands, so what happens to one costs nothing for each of the others.
 */
export function createTransport(context: Context, isSeparate?: boolean): Transport {
  const {nodes, tokens, states} = context
  const subscribers = new Map<Subscriber, Streams>()
  const order = isSeparate ? LIVE_UNLESS_OFFLINE : WORST_FIRST
  /** The states of all streams, in that order. The first is the client's. */
  const ranked = order.map(() => new Set<ConnectionState>())
  let releaseToken: () => void
  let stopListening: () => void

  const all = (): Streams[] => [...new Set(subscribers.values())]

  const changed = (before: readonly ConnectionState[], now: readonly ConnectionState[]): void => {
    for (const state of before) ranked[order.indexOf(state.kind)]?.delete(state)
    for (const state of now) ranked[order.indexOf(state.kind)]?.add(state)
    const [state] = ranked.find((states) => states.size) ?? []
    if (state) states.set(state)
    else if (states.state.kind !== 'denied') states.set({kind: 'idle'})
  }

  const end = (subscriber: Subscriber, error?: RefusedError): void => {
    transport.remove(subscriber)
    runCallback(() => subscriber.end(error))
  }

  const refused = (lost: readonly Subscriber[], error: RefusedError, isLast: boolean): void => {
    for (const subscriber of lost) end(subscriber, error)
    if (isLast && !isSeparate) states.set({kind: 'denied', error})
  }

  /** The network changed, or the page was asleep. */
  const wakeUp = (networkChanged: boolean): void => {
    nodes.retryAll()
    tokens.retryAt = 0
    if (networkChanged) context.buffering.notBefore = 0
    for (const streams of all()) streams.wake(networkChanged)
  }

  const shared = createStreams(context, changed, refused)
  const transport: Transport = {
    add(subscriber) {
      subscriber.start ??= createStart(context, subscriber)
      if (!subscribers.size) {
        releaseToken = tokens.hold(true)
        stopListening = onWakeup(wakeUp)
      }
      tokens.recordCall()
      if (tokens.isFetched) subscriber.generation = tokens.generation
      const streams = isSeparate ? createStreams(context, changed, refused) : shared
      subscribers.set(subscriber, streams)
      if (isEmpty(subscriber.selection)) subscriber.ready()
      else streams.add(subscriber)
    },
    remove(subscriber) {
      subscribers.get(subscriber)?.remove(subscriber)
      if (!subscribers.delete(subscriber) || subscribers.size) return
      // At once: a subscriber that is added in this tick may be the next user's.
      shared.close()
      releaseToken()
      stopListening()
    },
    renewed: () => all().map((streams) => streams.renewed()),
    close() {
      states.set({kind: 'closed'})
      for (const [subscriber] of subscribers) end(subscriber)
    },
  }
  tokens.listen((change) => {
    // Each refusal fetches a token, which must not reopen all other streams. They resume when theirs expires.
    if (isSeparate && change === 'token') return
    for (const streams of all()) streams.replace(change)
  })
  return transport
}
