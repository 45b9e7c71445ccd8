import type {Member, UserStatus} from '../../../src/index.js'
import type {PresenceEvent} from '../../../src/protocol/presence-snapshot.js'

/** The members of all topics in one epoch. Only other users join and leave, not the client under test. */
export class Presence {
  /** One event for each version. */
  readonly changes: PresenceEvent[] = []
  readonly #members = new Map<string, readonly Member[]>()
  readonly #onlineSince = new Map<string, string>()

  get version(): number {
    return this.changes.length
  }

  members(topic: string): readonly Member[] {
    return this.#members.get(topic) ?? []
  }

  status(user: string): UserStatus {
    const since = this.#onlineSince.get(user)
    return since ? {user, online: true, since} : {user, online: false}
  }

  /** Lets a member leave a topic, or another user join it. */
  toggle(topic: string, user: string, since: string): void {
    const others = this.members(topic).filter(({id}) => id !== user)
    const isJoining = others.length === this.members(topic).length
    const joined = isJoining ? [{id: user, since}] : []
    this.#members.set(topic, [...others, ...joined])
    this.changes.push({topic, version: this.version + 1, joined, updated: [], left: isJoining ? [] : [user]})

    const isOnline = [...this.#members.values()].flat().some(({id}) => id === user)
    if (isOnline === this.#onlineSince.has(user)) return
    if (isOnline) this.#onlineSince.set(user, since)
    else this.#onlineSince.delete(user)
    this.changes.push({...this.status(user), version: this.version + 1})
  }
}

/** The presence that one stream watches. */
export class PresenceWatch {
  readonly #presence: Presence
  readonly #topics: readonly string[]
  readonly #users: readonly string[]
  /** The version that the client has of each topic and user. Their names don't overlap in the model. */
  readonly #known = new Map<string, number>()

  constructor(presence: Presence, query: URLSearchParams) {
    this.#presence = presence
    this.#topics = query.getAll('presence')
    this.#users = query.getAll('user')
  }

  /** The version for the next poll. It is 0 if nothing is watched. */
  get version(): number {
    return Math.max(0, ...this.#known.values())
  }

  /** Takes the value of the parameter `presenceVersions`. */
  resumeLists(versions: string): void {
    for (const [index, version] of versions.split('.').entries()) {
      const topic = this.#topics[index]
      if (topic && version && Number(version) <= this.#presence.version) this.#known.set(topic, Number(version))
    }
  }

  resumeAll(version: number): void {
    for (const name of [...this.#topics, ...this.#users]) this.#known.set(name, version)
  }

  /** Returns the events that bring the client up to date. */
  update(): PresenceEvent[] {
    const presence = this.#presence
    const {version, changes} = presence
    const isUnknown = (name: string): boolean => !this.#known.has(name)
    const isMissed = (change: PresenceEvent): boolean =>
      change.version > (this.#known.get('user' in change ? change.user : change.topic) ?? version)

    const events = [
      ...changes.filter(isMissed),
      ...this.#topics.filter(isUnknown).map((topic) => ({topic, version, members: presence.members(topic)})),
      ...this.#users.filter(isUnknown).map((user) => ({...presence.status(user), version})),
    ]
    this.resumeAll(version)
    return events
  }
}
