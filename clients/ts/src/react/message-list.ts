import type {Message} from '../index.js'
import {isOlder} from '../lists/row-version.js'
import {isAfter} from '../protocol/cursor.js'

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
  /** Returns an immutable array, which keeps its identity until the list changes. */
  list(): readonly Row[]
}

/** A list that stays empty, and passes each message to a callback. */
export function createForwardingList(add: (message: Message) => void): MessageList {
  const empty: readonly Row[] = []
  return {add, delete() {}, list: () => empty}
}

/** The last `keep` messages of one topic, oldest first. */
export function createRecentList(keep: number): MessageList {
  const messages: Message[] = []
  let copy: readonly Message[] | undefined
  const clear = (): void => {
    messages.length = 0
    copy = undefined
  }

  return {
    add(message) {
      messages.push(message)
      if (messages.length > keep) messages.shift()
      copy = undefined
    },
    delete: clear,
    clear,
    list: () => (copy ??= [...messages]),
  }
}

/**
 * The latest message of each topic, sorted by the topic's name. Changes take constant time, and `list` merges them into
 * the sorted array in one pass.
 */
export function createLatestPerTopicList(initial: Iterable<Row>, version?: VersionOf): MessageList {
  const rows = new Map<string, Row>()
  /** The rows that `clear` puts back after the cluster was restored. They omit cursors, which are invalid by then. */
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
      ? isOlder(version(next.value as never), version(shown.value as never))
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
      if (changed.size === 0) return sorted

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
      sorted = next
      return sorted
    },
  }
}

/** Finds by binary search, starting at `low`, the index at which a topic is or belongs in a sorted list. */
function find(sorted: readonly Row[], topic: string, low: number): number {
  let high = sorted.length
  while (low < high) {
    const middle = (low + high) >> 1
    if ((sorted[middle] as Row).topic < topic) low = middle + 1
    else high = middle
  }
  return low
}
