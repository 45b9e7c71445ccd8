import {CACHED_TOPICS_MAX} from '../basics/limits.js'
import {matches} from '../protocol/pattern.js'
import {LISTS, mapLists, type Selection} from './selection.js'
import type {Subscriber} from './subscriber.js'

/** A set of subscribers, indexed by what they select. Adding or deleting one doesn't visit the others. */
export interface Routes extends Iterable<Subscriber> {
  add(subscriber: Subscriber): void
  delete(subscriber: Subscriber): void
  has(subscriber: Subscriber): boolean
  size(): number
  /** The subscribers of a topic, in the order in which they were added. */
  of(topic: string): readonly Subscriber[]
  /** The subscribers whose selection has `name` in the given list, such as a topic in `topics` or an id in `users`. */
  naming(list: keyof Selection, name: string): Iterable<Subscriber>
  /** The union of the subscribers' selections. */
  selection(): Selection
}

export function createRoutes(): Routes {
  /** The subscribers, numbered in the order in which they were added. */
  const ranks = new Map<Subscriber, number>()
  const index = mapLists(() => new Map<string, Set<Subscriber>>())
  const cache = new Map<string, readonly Subscriber[]>()
  let nextRank = 0

  const update = (subscriber: Subscriber, change: 'add' | 'delete'): void => {
    if (cache.size > 0) cache.clear()
    for (const list of LISTS) {
      for (const name of subscriber.selection[list]) {
        const subscribers = index[list].get(name) ?? new Set()
        subscribers[change](subscriber)
        if (subscribers.size > 0) index[list].set(name, subscribers)
        else index[list].delete(name)
      }
    }
  }

  const find = (topic: string): readonly Subscriber[] => {
    const found = new Set(index.topics.get(topic))
    for (const [pattern, subscribers] of index.patterns) {
      if (!matches(pattern, topic)) continue
      for (const subscriber of subscribers) found.add(subscriber)
    }

    const inOrder = [...found].sort((one, other) => (ranks.get(one) as number) - (ranks.get(other) as number))
    if (cache.size >= CACHED_TOPICS_MAX) cache.clear()
    cache.set(topic, inOrder)
    return inOrder
  }

  return {
    add(subscriber) {
      ranks.set(subscriber, nextRank++)
      update(subscriber, 'add')
    },
    delete(subscriber) {
      if (ranks.delete(subscriber)) update(subscriber, 'delete')
    },
    has: (subscriber) => ranks.has(subscriber),
    size: () => ranks.size,
    of: (topic) => cache.get(topic) ?? find(topic),
    naming: (list, name) => index[list].get(name) ?? [],
    selection: () => mapLists((list) => [...index[list].keys()]),
    [Symbol.iterator]: () => ranks.keys(),
  }
}
