import type {Cursor} from './cursor.js'

/** A user who is subscribed to a topic, on any node and in any number of tabs. */
export interface Member<Data = unknown> {
  /** The user's id: the `sub` of the token. */
  readonly id: string
  /** When the user joined. RFC 3339. */
  readonly since: string
  /** Data about this user that other users can see. It comes from the `repl.data` claim of the user's token. */
  readonly data?: Data
}

/** A user's online status. A user is online while they are a member of at least one topic that has presence. */
export interface UserStatus {
  readonly user: string
  readonly online: boolean
  /** When the user came online. RFC 3339. */
  readonly since?: string
}

/** The members of a topic, or the status of a user, at one point of a stream. `off`: the topic has no presence. */
export type PresenceSnapshot = (
  {readonly topic: string; readonly members: ReadonlyMap<string, Member>; readonly off?: boolean} | UserStatus
) & {
  /** The presence version, which increases with every change of presence in the cluster. */
  readonly version: number
  /** The stream's cursor when the snapshot was taken. */
  readonly at: Cursor
}

/** The data of a `repl.presence` event: a full list, a change, or the status of a user. */
export type PresenceEvent =
  | {readonly topic: string; readonly version: number; readonly members: readonly Member[]; readonly off?: boolean}
  | {
      readonly topic: string
      readonly version: number
      readonly joined: readonly Member[]
      readonly updated: readonly Member[]
      readonly left: readonly string[]
    }
  | (UserStatus & {readonly version: number})

/** Latest presence of each topic and user that a stream watches. */
export interface PresenceSnapshots {
  /** Applies an event. Returns the new snapshot if anything changed. */
  apply(event: PresenceEvent, at: Cursor): PresenceSnapshot | undefined
  all(): Iterable<PresenceSnapshot>
  /** The member list of a topic. */
  list(topic: string): PresenceSnapshot | undefined
}

/** The member lists carried over from the previous connection: one entry for each watched topic, in order. */
export type KeptLists = readonly (PresenceSnapshot | undefined)[]

export function createPresenceSnapshots(kept: KeptLists = []): PresenceSnapshots {
  const known = new Map<string, PresenceSnapshot>()
  for (const list of kept) if (list) known.set(keyOf(list), list)

  const snapshotAfter = (event: PresenceEvent, at: Cursor): PresenceSnapshot | undefined => {
    if ('user' in event) return {...event, at}
    const {topic, version} = event
    if ('members' in event) return {...event, at, members: new Map(event.members.map((member) => [member.id, member]))}

    const before = known.get(keyOf(event))
    // Skip changes that the list already contains. Without a list there is nothing to change.
    if (!before || !('members' in before) || version <= before.version) return undefined

    const members = new Map(before.members)
    for (const member of [...event.joined, ...event.updated]) members.set(member.id, member)
    for (const id of event.left) members.delete(id)
    return {topic, version, at, members}
  }

  return {
    apply(event, at) {
      const snapshot = snapshotAfter(event, at)
      if (snapshot) known.set(keyOf(event), snapshot)
      return snapshot
    },
    all: () => known.values(),
    list: (topic) => known.get(keyOf({topic})),
  }
}

function keyOf(target: {readonly user: string} | {readonly topic: string}): string {
  return 'user' in target ? `user ${target.user}` : `topic ${target.topic}`
}
