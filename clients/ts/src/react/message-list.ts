import {isAfter} from '../cursor.js'
import type {Message} from '../index.js'

/** A topic's entry in a list: a message, or only a value that the application has read elsewhere. */
export type Row = Pick<Message, 'topic' | 'value'> & Partial<Message>

/** Returns the ordering key of a topic's messages, such as the version of a row in a database. */
export type VersionOf = (value: never) => number | string

/** The messages that a hook shows. */
export interface MessageList {
  add(message: Message): void
  /** A topic was deleted. */
  delete(topic: string): void
  /** Goes back to the initial values, if any. A list that keeps no messages doesn't have this method. */
  clear?(): void
  /** Immutable, and the same until something changes. */
  list(): readonly Row[]
}

/** Hands each message on, and stays empty. */
export function createForwardingList(add: (message: Message) => void): MessageList {
  const empty: readonly Row[] = []
  return {add, delete() {}, list: () => empty}
}

/** The last `keep` messages, oldest first. `onDrop` is called whenever an older one is removed. */
export function createRecentList(keep: number, onDrop?: () => void): MessageList {
  const messages: Message[] = []
  let copy: readonly Message[] | undefined
  return {
    add(message) {
      if (messages.push(message) > keep) {
        messages.shift()
        onDrop?.()
      }
      copy = undefined
    },
    delete() {},
    clear() {
      messages.length = 0
      copy = undefined
    },
    list: () => (copy ??= [...messages]),
  }
}

/**
 * The latest message of each topic, by the topic's name. A change costs a lookup; `list` copies once for all changes
 * since the last call, and compares only the names that have changed.
 */
export function createLatestPerTopicList(initial: Iterable<Row>, version?: VersionOf): MessageList {
  const rows = new Map<string, Row>()
  /** What `clear` goes back to. These rows have no cursor, since a restore would invalidate it. */
  const initialRows = new Map<string, Row>()
  const changed = new Set<string>()
  let sorted: readonly Row[] = []

  const set = (row: Row): void => {
    rows.set(row.topic, row)
    changed.add(row.topic)
  }

  const remove = (topic: string): void => {
    if (rows.delete(topic)) changed.add(topic)
  }

  const isOutdated = (next: Message, shown: Row): boolean =>
    version
      ? version(next.value as never) < version(shown.value as never)
      : shown.id !== undefined && !isAfter(next.id, shown.id)

  for (const row of initial) {
    set(row)
    initialRows.set(row.topic, {topic: row.topic, value: row.value})
  }

  return {
    add(message) {
      const shown = rows.get(message.topic)
      if (!shown || !isOutdated(message, shown)) set(message)
    },
    delete(topic) {
      remove(topic)
      initialRows.delete(topic)
    },
    clear() {
      for (const topic of rows.keys()) remove(topic)
      for (const row of initialRows.values()) set(row)
    },
    list() {
      if (!changed.size) return sorted
      const next: Row[] = []
      let at = 0
      for (const topic of [...changed].sort()) {
        const index = find(sorted, topic, at)
        while (at < index) next.push(sorted[at++] as Row)
        if (sorted[at]?.topic === topic) at++
        const row = rows.get(topic)
        if (row) next.push(row)
      }
      while (at < sorted.length) next.push(sorted[at++] as Row)
      changed.clear()
      return (sorted = next)
    },
  }
}

/** The index of a topic in a sorted list, not before `low`. */
function find(sorted: readonly Row[], topic: string, low: number): number {
  let high = sorted.length
  while (low < high) {
    const middle = (low + high) >> 1
    if ((sorted[middle] as Row).topic < topic) low = middle + 1
    else high = middle
  }
  return low
}
