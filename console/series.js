// The last hour of the cluster, as the nodes keep it, and the rates of topics.

import {ask} from './api.js'

export const HOUR_MS = 3_600_000

/** As many as a node keeps. */
const EVENTS_MAX = 200

export class Series {
  /** @type {{at: number, status: string}[]} With the load at that time. Oldest first. */
  points = []
  /** @type {{id: number, at: number, status: string, text: string}[]} Oldest first. */
  events = []
  intervalMs = 0
  /** @type {Map<string, number>} Messages per second, by topic. */
  topics = new Map()
  #last
  #hasHour = false

  /** @param {object} sample @param {boolean} isFirst Of its connection: perhaps from another node, or after a restart. */
  add(sample, isFirst) {
    if (isFirst) this.#hasHour = false
    this.topics = isFirst ? new Map() : rates(this.#last.topics, sample.topics, (sample.timeMs - this.#last.timeMs) / 1000)
    this.#last = sample
    this.#merge(sample.history)
  }

  /** Loads the hour once per connection, since samples only have its last seconds. Returns whether it did. */
  async complete() {
    if (this.#hasHour) return false
    this.#hasHour = true
    try {
      this.#merge(await ask('GET', '/console/history'))
    } catch {
      this.#hasHour = false
    }
    return this.#hasHour
  }

  #merge({intervalMs, points, events}) {
    this.intervalMs = intervalMs
    this.points = continued(this.points, points).slice(-HOUR_MS / intervalMs)
    this.events = continued(this.events, events).slice(-EVENTS_MAX)
  }
}

/** Messages per second of each topic, from two lists that are some seconds apart. */
export function rates(then, now, seconds) {
  const before = new Map(then.map(({name, nextSeq}) => [name, nextSeq]))
  return new Map(now.flatMap(({name, nextSeq}) => {
    const risen = nextSeq - before.get(name)
    return risen >= 0 && seconds > 0 ? [[name, risen / seconds]] : []
  }))
}

/** What a node says replaces what the page knew of that time. Earlier items stay: the node may have restarted. */
function continued(known, told) {
  return told.length > 0 ? [...known.filter(({at}) => at < told[0].at), ...told] : known
}
