import {runCallback} from '../basics/callbacks.js'
import {checkOptions} from '../basics/known-options.js'
import {isSameEpoch} from '../protocol/cursor.js'
import type {Member, PresenceSnapshot, UserStatus} from '../protocol/presence-snapshot.js'
import {subscribe, type SubscribeOptions, type Subscription, type SubscriptionContext} from './subscription.js'

/** Options for watching the members of a topic. */
export interface PresenceOptions<Data = unknown> extends Pick<SubscribeOptions, 'onError' | 'signal'> {
  /** Called when a member joins. It is not called for members who are already present at the start. */
  readonly onJoin?: (member: Member<Data>) => void
  /** Called when a member leaves. */
  readonly onLeave?: (member: Member<Data>) => void
  /** Called when a member's data changes. */
  readonly onUpdate?: (member: Member<Data>) => void
  /** Called with all members, at the start and after every change. It runs before the other callbacks. */
  readonly onChange?: (members: ReadonlyMap<string, Member<Data>>) => void
}

/**
 * The members of a topic. `for await` yields the full member list, at the start and after every change. A slow consumer
 * gets only the latest list.
 */
export interface Presence<Data = unknown> extends Subscription, AsyncIterable<ReadonlyMap<string, Member<Data>>> {
  /** The current members, by id. The map is empty until `ready` resolves. */
  readonly members: ReadonlyMap<string, Member<Data>>
  [Symbol.asyncIterator](): AsyncIterator<ReadonlyMap<string, Member<Data>>, void>
}

/**
 * The value of a message in a presence log. If a topic's `presenceLog` setting names a log topic, the broker publishes
 * messages of the type `presence` to that log when users join or leave.
 */
export interface PresenceLogValue {
  readonly changes: readonly PresenceLogChange[]
}

/** A user has joined or left a topic. For each user and topic, joins and leaves alternate. */
export interface PresenceLogChange {
  readonly topic: string
  readonly user: string
  readonly event: 'joined' | 'left'
  /** How many members the topic has after the change. */
  readonly members: number
  /** Whether the user is a member of any topic after the change. */
  readonly online: boolean
}

export function watchTopic(context: SubscriptionContext, topic: string, options: PresenceOptions = {}): Presence {
  checkOptions('presence', options, ['onJoin', 'onLeave', 'onUpdate', 'onChange', 'onError', 'signal'])
  let members: ReadonlyMap<string, Member> = new Map()
  let seen: PresenceSnapshot | undefined
  /** Whether the members have changed since the iterator last yielded them. */
  let isUnread = false
  let wakeIterator = (): void => {}

  // Without a handler, an error is reported through the iterator or `ready`.
  const hasCallback = Object.values(options).some((option) => typeof option === 'function')
  const subscription = subscribe(context, [], hasCallback ? () => {} : undefined, options, {
    presence: [topic],
    users: [],
    onChange(snapshot) {
      if ('off' in snapshot) context.states.warn(`${topic} has no presence in its settings`)
      if (!('members' in snapshot) || isOutdated(snapshot, seen)) return

      const before = seen && members
      seen = snapshot
      members = snapshot.members
      isUnread = true
      wakeIterator()

      options.onChange?.(members)
      if (before) reportChanges(before, members, options)
    },
    onEnd: () => wakeIterator(),
  })

  const iterator: AsyncIterator<ReadonlyMap<string, Member>, void> = {
    async next() {
      while (!isUnread) {
        const endReason = subscription.reason()
        if (endReason instanceof Error) throw endReason
        if (endReason) return {done: true, value: undefined}
        await new Promise<void>((resolve) => (wakeIterator = resolve))
      }
      isUnread = false
      return {value: members}
    },
    async return() {
      subscription.unsubscribe()
      return {done: true, value: undefined}
    },
  }

  return {
    ready: subscription.ready,
    get cursor() {
      return subscription.cursor
    },
    get members() {
      return members
    },
    unsubscribe: subscription.unsubscribe,
    [Symbol.asyncIterator]: () => iterator,
  }
}

export function watchUsers(
  context: SubscriptionContext,
  users: readonly string[],
  handler: (status: UserStatus) => void,
  options: Pick<SubscribeOptions, 'onError' | 'signal'> = {},
): Subscription {
  checkOptions('status', options, ['onError', 'signal'])
  const seen = new Map<string, PresenceSnapshot & UserStatus>()
  return subscribe(context, [], () => {}, options, {
    presence: [],
    users,
    onChange(snapshot) {
      if ('members' in snapshot) return
      const {user, online, since} = snapshot
      const before = seen.get(user)
      if (isOutdated(snapshot, before)) return

      seen.set(user, snapshot)
      // The broker resends the status after each reconnect, so report only real changes. The version can't show those,
      // because it also increases when any other user's presence changes.
      if (before?.online !== online || before.since !== since) handler({user, online, ...(since && {since})})
    },
  })
}

/**
 * Whether a snapshot is no newer than the last one, as happens when the stream moves to a lagging node. Versions can be
 * compared only within an epoch.
 */
function isOutdated({at, version}: PresenceSnapshot, seen: PresenceSnapshot | undefined): boolean {
  return !!seen && isSameEpoch(seen.at, at) && version <= seen.version
}

function reportChanges(
  before: ReadonlyMap<string, Member>,
  now: ReadonlyMap<string, Member>,
  {onJoin, onLeave, onUpdate}: PresenceOptions,
): void {
  for (const [id, member] of before) if (!now.has(id)) runCallback(() => onLeave?.(member))
  for (const [id, member] of now) {
    const previous = before.get(id)
    if (previous === member) continue
    if (!previous || previous.since !== member.since) runCallback(() => onJoin?.(member))
    else if (JSON.stringify(previous.data) !== JSON.stringify(member.data)) runCallback(() => onUpdate?.(member))
  }
}
