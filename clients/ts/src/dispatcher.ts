import {isAfter, type Cursor} from './cursor.js'
import {UnavailableError} from './error.js'
import type {Gap, Message} from './message.js'
import {createPresenceSnapshots, type PresenceEvent} from './presence-snapshot.js'
import {covers, selects, union, watches, type Selection} from './selection.js'
import {runCallback, type Subscriber} from './subscriber.js'

/** Topics whose subscribers are cached. */
const ROUTES_MAX = 10_000

/** Dispatches the events of one stream to its subscribers, and tracks its position. */
export interface Dispatcher {
  /** Everything up to here has been dispatched. */
  cursor: Cursor | undefined
  /** Starts again after a cursor, for these subscribers. Returns the topics and presence the stream must select. */
  begin(subscribers: Iterable<Subscriber>, cursor: Cursor | undefined): Selection
  /**
   * Adds a subscriber that continues from the current cursor. Returns `false` if the stream doesn't select all that it
   * needs.
   */
  add(subscriber: Subscriber): boolean
  remove(subscriber: Subscriber): void
  has(subscriber: Subscriber): boolean
  /** Whether the stream selects exactly what these subscribers need. */
  fits(subscribers: Iterable<Subscriber>): boolean
  /** Dispatches an event at position `id` to the subscribers that haven't received it. */
  dispatch(type: string, data: string, id: Cursor): void
  /** If a subscriber's queue is full, a promise that settles when all have space again. */
  drained(): Promise<unknown> | undefined
}

export function createDispatcher(): Dispatcher {
  const readers = new Set<Subscriber>()
  /** Subscribers by topic, filled on a topic's first message. */
  const routes = new Map<string, readonly Subscriber[]>()
  const snapshots = createPresenceSnapshots()
  /** Named topics that have ended (had their final message), for subscribers that are added later. */
  const ended = new Set<string>()
  /**
   * Deletions deferred until the stream reaches a reader's `floor` (its resume cursor). The broker reports them
   * before the history, without a position. If a message of the topic follows that the reader has already received, the
   * deletion is older than that message, and is dropped.
   */
  const deletions = new Map<Subscriber, Set<string>>()
  let selection: Selection = union([])

  const route = (topic: string): readonly Subscriber[] => {
    let found = routes.get(topic)
    if (!found) {
      found = [...readers].filter((reader) => selects(reader.selection, topic))
      if (routes.size >= ROUTES_MAX) routes.clear()
      routes.set(topic, found)
    }
    return found
  }

  /** Moves a reader to a position, and reports the deletions that are due. Returns `false` for a duplicate. */
  const advance = (reader: Subscriber, id: Cursor, topic = ''): boolean => {
    const isNew = !reader.floor || isAfter(id, reader.floor)
    const held = deletions.get(reader)
    if (!isNew) held?.delete(topic)
    if (held && (isNew || id === reader.floor)) {
      deletions.delete(reader)
      for (const topic of held) runCallback(() => reader.deleted(topic))
    }
    if (!isNew) return false
    reader.floor = undefined
    reader.cursor = id
    return true
  }

  const dispatcher: Dispatcher = {
    cursor: undefined,
    begin(subscribers, cursor) {
      dispatcher.cursor = cursor
      readers.clear()
      for (const subscriber of subscribers) readers.add(subscriber)
      routes.clear()
      snapshots.clear()
      ended.clear()
      deletions.clear()
      return (selection = union(readers))
    },
    add(subscriber) {
      if (!covers(selection, subscriber.selection)) return false
      readers.add(subscriber)
      routes.clear()
      // Replays what the other subscribers know already: presence (`seen`), and topics that have ended.
      for (const one of snapshots.all()) if (watches(subscriber.selection, one)) runCallback(() => subscriber.seen(one))
      for (const topic of subscriber.selection.topics) if (ended.has(topic)) runCallback(() => subscriber.ended(topic))
      return true
    },
    remove(subscriber) {
      readers.delete(subscriber)
      deletions.delete(subscriber)
      routes.clear()
    },
    has: (subscriber) => readers.has(subscriber),
    fits(subscribers) {
      const wanted = union(subscribers)
      return covers(selection, wanted) && covers(wanted, selection)
    },
    dispatch(type, data, id) {
      const event = parse(data) as Message & Gap
      if (!type.startsWith('repl.')) {
        if (event.end && selection.topics.includes(event.topic)) ended.add(event.topic)
        for (const reader of route(event.topic))
          if (advance(reader, id, event.topic)) runCallback(() => reader.message(event))
      } else if (type === 'repl.topic') {
        ended.delete(event.topic)
        for (const reader of route(event.topic)) {
          if (reader.floor && isAfter(reader.floor, id))
            deletions.set(reader, (deletions.get(reader) ?? new Set<string>()).add(event.topic))
          else runCallback(() => reader.deleted(event.topic))
        }
      } else if (type === 'repl.end') {
        ended.add(event.topic)
        for (const reader of readers) {
          advance(reader, id)
          if (reader.selection.topics.includes(event.topic)) runCallback(() => reader.ended(event.topic))
        }
      } else if (type === 'repl.presence') {
        const snapshot = snapshots.apply(event as unknown as PresenceEvent, id)
        if (!snapshot) return
        for (const reader of readers) if (watches(reader.selection, snapshot)) runCallback(() => reader.seen(snapshot))
      } else if (type === 'repl.gap') {
        for (const reader of readers) {
          const topics = event.topics.filter((topic) => selects(reader.selection, topic))
          // A reader that has seen messages after the gap has also received those in it.
          const misses = !reader.floor || isAfter(event.firstAvailable, reader.floor)
          if (misses && (topics[0] || !event.topics[0])) runCallback(() => reader.gap({...event, topics}))
        }
      } else {
        for (const reader of readers) {
          advance(reader, id)
          if (type === 'repl.ready') runCallback(() => reader.ready())
        }
      }
      dispatcher.cursor = id
    },
    drained() {
      const waits = [...readers].flatMap((reader) => reader.drained() ?? [])
      return waits[0] && Promise.all(waits)
    },
  }
  return dispatcher
}

/** Parses the JSON of an event. */
export function parse(data: string): unknown {
  try {
    return JSON.parse(data)
  } catch (error) {
    throw new UnavailableError('not-a-broker', 'an event is not JSON', error)
  }
}
