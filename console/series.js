// The cluster's load and events over the last hour, as the nodes record them, and message rates by topic.

export const HOUR_MS = 3_600_000

/** As many as a node keeps. */
const EVENTS_MAX = 200

export class Series {
  /** @type {{at: number, status: string}[]} Each also has the load at that time. Oldest first. */
  points = []
  /** @type {{id: number, at: number, status: string, text: string}[]} Oldest first. */
  events = []
  intervalMs = 0
  /** @type {Map<string, number>} Messages per second, by topic. */
  topics = new Map()
  #last

  /** @param {object} sample @param {boolean} isFirst First on its connection: the node may have changed or restarted. */
  add(sample, isFirst) {
    this.topics = isFirst ? new Map() : rates(this.#last.topics, sample.topics, (sample.timeMs - this.#last.timeMs) / 1000)
    this.#last = sample
    this.#merge(sample.history)
  }

  /** The first sample of a connection has the node's whole history, and the others its last seconds. */
  #merge({intervalMs, points, events}) {
    this.intervalMs = intervalMs
    this.points = mergeByTime(this.points, points).slice(-HOUR_MS / intervalMs)
    this.events = mergeByTime(this.events, events).slice(-EVENTS_MAX)
  }
}

/** Messages per second of each topic, from two lists that are some seconds apart. */
export function rates(then, now, seconds) {
  const before = new Map(then.map(({name, nextSeq}) => [name, nextSeq]))
  return new Map(now.flatMap(({name, nextSeq}) => {
    const delta = nextSeq - before.get(name)
    return delta >= 0 && seconds > 0 ? [[name, delta / seconds]] : []
  }))
}

/** Received items replace the known ones for the same period. Earlier items stay: the node may have restarted. */
function mergeByTime(known, received) {
  return received.length > 0 ? [...known.filter(({at}) => at < received[0].at), ...received] : known
}
