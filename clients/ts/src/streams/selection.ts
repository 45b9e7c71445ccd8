import {checkOptions} from '../basics/known-options.js'
import type {Cursor} from '../protocol/cursor.js'
import {matches} from '../protocol/pattern.js'
import type {PresenceSnapshot} from '../protocol/presence-snapshot.js'

/** What a stream subscribes to. */
export interface Selection {
  readonly topics: readonly string[]
  readonly patterns: readonly string[]
  /** Topics whose members are watched. */
  readonly presence: readonly string[]
  /** Users whose online status is watched. */
  readonly users: readonly string[]
}

export const LISTS = ['topics', 'patterns', 'presence', 'users'] as const

/**
 * Where a subscription starts: with new messages, with the oldest retained one, after a cursor, with the last messages
 * of each topic, or at a time.
 */
export type StartPosition =
  | 'now'
  | 'earliest'
  | {readonly after: Cursor}
  | {
      readonly last: number
      /**
       * @internal Set if the caller keeps only the newest `last` messages, as the React hooks do. It then doesn't need
       * every message that is published while the stream opens.
       */
      readonly isWindow?: boolean
    }
  | {
      readonly since: Date
      /**
       * @internal If set, the subscription starts on one stream only with others that have the same `group` value.
       */
      readonly group?: number
    }

/** The properties that any kind of start position may have. */
interface StartFields {
  readonly after?: Cursor
  readonly last?: number
  readonly isWindow?: boolean
  readonly since?: Date
  readonly group?: number
}

/** The properties of a start position. `now` and `earliest` have none. */
export function fieldsOf(from: StartPosition): StartFields {
  return Object(from) as StartFields
}

/** Throws if the start position has an unknown member, or is written as in the HTTP API or the CLI. */
export function checkStartOptions(options: {readonly from?: StartPosition; readonly latest?: unknown}): void {
  if (options.latest && options.from) throw new TypeError('latest excludes from')

  const names = /^(after|since|last|tail)$/
  const misplaced = !options.from && Object.keys(options).find((name) => names.test(name))
  const wrong = 'tail' in Object(options.from) ? 'tail' : misplaced
  if (wrong) throw new TypeError(`${wrong}: use {from: {${wrong === 'tail' ? 'last' : wrong}: …}}`)

  if (typeof options.from !== 'object') return
  const {isWindow: _, group: __, ...documented} = fieldsOf(options.from)
  checkOptions('from', documented, ['after', 'last', 'since'])
}

/** Whether a selection includes nothing, such as the rooms of a user who is in none. */
export function isEmpty(selection: Selection): boolean {
  return covers(union([]), selection)
}

/** The topics and patterns that a token must be allowed to read for a selection. */
export function namesOf({topics, patterns, presence}: Selection): string[] {
  return [...topics, ...patterns, ...presence]
}

/** Whether a selection includes a topic. */
export function selects({topics, patterns}: Selection, topic: string): boolean {
  return topics.includes(topic) || patterns.some((pattern) => matches(pattern, topic))
}

/** Whether a selection watches the topic or user of a presence snapshot. */
export function watches({presence, users}: Selection, snapshot: PresenceSnapshot): boolean {
  return 'members' in snapshot ? presence.includes(snapshot.topic) : users.includes(snapshot.user)
}

/**
 * Whether `whole` includes everything in `part`. A pattern doesn't stand in for a name: the broker reports that a topic
 * has had its final message only if it is selected by name.
 */
export function covers(whole: Selection, part: Selection): boolean {
  return LISTS.every((list) => {
    const names = new Set(whole[list])
    return part[list].every((name) => names.has(name))
  })
}

/** Everything that any of the selections includes. */
export function union(selections: readonly Selection[]): Selection {
  return mapLists((list) => [...new Set(selections.flatMap((selection) => selection[list]))])
}

/** Builds an object with a value for each list of a selection. */
export function mapLists<T>(valueOf: (list: keyof Selection) => T): Record<keyof Selection, T> {
  return Object.fromEntries(LISTS.map((list) => [list, valueOf(list)])) as Record<keyof Selection, T>
}

/**
 * Subscriptions with the same key can start on one stream. All cursors have one key, and so do all times: the stream
 * begins at the oldest, and each subscription skips what comes before its own.
 */
export function startKey(from: StartPosition): string {
  const {after, since, group} = fieldsOf(from)
  if (after) return 'after'
  if (since) return `since ${group}`
  return JSON.stringify(from)
}

/**
 * The path and query of a stream. `user` is the user's id, for brokers that require no token.
 *
 * @throws {TypeError} A name or the start position is not what the types say.
 */
export function streamPath({topics, patterns, presence, users}: Selection, from: StartPosition, user?: string): string {
  const {after = from, last, since} = fieldsOf(from)
  const start = last === undefined ? {after: [since ? new Date(since).toJSON() : after]} : {tail: [`${last}`]}
  const query = {topic: topics, match: patterns, presence, user: users, as: user ? [`${user}`] : [], ...start}

  // Each parameter is encoded separately, since React Native's `URLSearchParams` doesn't accept a list of pairs.
  const fields = Object.entries(query).flatMap(([key, values]) =>
    values.map((value: unknown) => {
      if (typeof value !== 'string') {
        throw new TypeError(`invalid ${key === 'after' ? 'from' : key}: ${JSON.stringify(value)}`)
      }
      return new URLSearchParams({[key]: value})
    }),
  )
  return `/sse?${fields.join('&')}`
}
