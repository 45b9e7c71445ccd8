import type {Transport} from '../transport.js'
import type {Gap, Message} from '../message.js'
import type {ClientOptions} from '../options.js'
import type {StateStore} from '../state.js'
import type {PresenceSnapshot} from '../presence-snapshot.js'
import {runCallback, type Subscriber} from '../subscriber.js'
import {unpackError, unpackState, type SubscriptionEvent, type HubOptions, type ToHub, type ToTab} from './protocol.js'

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

export function createHubTransport(options: ClientOptions, states: StateStore, onClose: () => void): HubTransport {
  const subscribers = new Map<number, Subscriber>()
  let post: (message: ToHub) => void = () => {}
  let [hub, count, unanswered] = ['', 0, 0]

  /** Subscribes at the hub, from the cursor if there is one. `ends` asks to be told of a topic's final message. */
  const sendAdd = (subscriptionId: number, {selection, from, cursor}: Subscriber): void =>
    post({kind: 'add', at: subscriptionId, selection, from: cursor ? {after: cursor} : from, ends: true})

  const dispatch = ([subscriptionId, what, value]: SubscriptionEvent): void => {
    const subscriber = subscribers.get(subscriptionId)
    if (!subscriber) return
    if (what === 'message') {
      subscriber.cursor = (value as Message).id
      subscriber.message(value as Message)
    } else if (what === 'ready') {
      subscriber.cursor = value as string | undefined
      subscriber.ready()
    } else if (what === 'seen') subscriber.presence(value as PresenceSnapshot)
    else if (what === 'gap') subscriber.gap(value as Gap)
    else if (what === 'deleted') subscriber.deleted(value as string)
    else if (what === 'ended') subscriber.topicEnded(value as string)
    else {
      subscribers.delete(subscriptionId)
      subscriber.end(value === undefined ? undefined : unpackError(value))
    }
  }

  const resolveOption = async (what: 'url' | 'token', reason = ''): Promise<unknown> => {
    const source: unknown = options[what]
    return typeof source === 'function' ? source(reason) : source
  }

  const ping = (): number => {
    const {keepAliveMs, answerMs: responseTimeoutMs, backoffMinMs, backoffMaxMs, token, as: userId} = options
    const timings = Object.entries({keepAliveMs, answerMs: responseTimeoutMs, backoffMinMs, backoffMaxMs}).filter(
      ([, ms]) => ms !== undefined,
    )
    const sent: HubOptions = {hasToken: token !== undefined, as: userId, numbers: Object.fromEntries(timings)}
    post({kind: 'hello', options: sent})
    return unanswered++
  }

  return {
    get hub() {
      return hub
    },
    add(subscriber) {
      if (states.state.kind === 'closed') return subscriber.end()
      subscribers.set(++count, subscriber)
      if (hub) sendAdd(count, subscriber)
    },
    remove(subscriber) {
      for (const [subscriptionId, one] of subscribers) {
        if (one !== subscriber) continue
        subscribers.delete(subscriptionId)
        post({kind: 'remove', at: subscriptionId})
      }
    },
    close() {
      post({kind: 'bye'})
      states.set({kind: 'closed'})
      for (const subscriber of subscribers.values()) runCallback(() => subscriber.end())
      subscribers.clear()
      onClose()
    },
    attach(next) {
      post = next
      hub = ''
      unanswered = 0
      ping()
    },
    ping,
    receive(message) {
      // A former hub may still answer pings that it got while it was frozen.
      if (message.kind === 'welcome' && !hub) {
        hub = message.hub
        for (const [subscriptionId, subscriber] of subscribers) sendAdd(subscriptionId, subscriber)
      }
      if (message.hub !== hub) return
      unanswered = 0
      if (message.kind === 'state') {
        // How far the broker's clock is ahead of this machine's.
        states.aheadMs = message.aheadMs ?? 0
        states.set(unpackState(message.state))
      } else if (message.kind === 'events') for (const event of message.events) runCallback(() => dispatch(event))
      else if (message.kind === 'ask') {
        const {id, what, reason} = message
        resolveOption(what, reason).then(
          (value) => post({kind: 'answer', to: id, value}),
          (error) => post({kind: 'answer', to: id, error: String(error)}),
        )
      }
    },
  }
}
