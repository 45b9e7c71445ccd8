import type {Gap} from '../../../src/index.js'
import {includes} from '../topics.js'
import {parseCursor, type Entry, type Log} from './log.js'

/** What a stream sends before it is live. */
export interface Replay {
  /** The position at which the stream starts. */
  readonly start: number
  readonly gaps: readonly Gap[]
  readonly deleted: readonly string[]
  readonly entries: readonly Entry[]
}

/** The replay for a value of the parameter `after`, at the cluster time `now`. */
export function replayAfter(log: Log, names: readonly string[], after: string, now: number): Replay {
  if (after === 'now') return replayOf(log, [])
  if (after === 'earliest') return fromEarliest(log, names)

  const cursor = parseCursor(after)
  if (cursor?.epoch === log.epoch) return fromPosition(log, names, cursor.position)
  if (cursor) return withGap(log, replayOf(log, log.retained(names)), {requested: after, reason: 'epoch', topics: []})

  const time = after.endsWith('ms') ? now - parseInt(after) : Date.parse(after)
  return fromPosition(log, names, positionAt(log, names, time))
}

/** The replay of the last messages of each topic. */
export function replayTail(log: Log, names: readonly string[], count: number): Replay {
  const isInTail = (entry: Entry): boolean => entry.seq > (log.topics.get(entry.topic)?.length ?? 0) - count
  return replayOf(log, log.retained(names).filter(isInTail))
}

/** The gap as a node reports it to a stream with `gaps=detailed`. */
export function withLastMissed(log: Log, gap: Gap): Gap & {lastMissed?: string[]} {
  if (gap.reason === 'epoch') return gap

  const lostIn = (topic: string): Entry[] => log.select([topic]).filter((entry) => log.losses.has(entry))
  return {...gap, lastMissed: gap.topics.map((topic) => log.cursor(lostIn(topic).at(-1)?.position))}
}

function fromEarliest(log: Log, names: readonly string[]): Replay {
  const replay = replayOf(log, log.retained(names))
  const topics = topicsOf(log.select(names).filter((entry) => log.losses.get(entry) === 'retention'))
  return topics.length > 0 ? withGap(log, replay, {requested: log.cursor(0), reason: 'retention', topics}) : replay
}

function fromPosition(log: Log, names: readonly string[], start: number): Replay {
  const wanted = log.select(names).filter(({position}) => position > start)
  const entries = wanted.filter((entry) => !log.losses.has(entry))
  const deleted = topicsOf(log.deletions.filter(({topic, position}) => position >= start && includes(names, topic)))
  let replay: Replay = {start, gaps: [], deleted, entries}

  // A topic that has lost messages in both ways is reported only as recreated.
  const requested = log.cursor(start)
  const recreated = topicsOf(wanted.filter((entry) => log.losses.get(entry) === 'recreated'))
  const evicted = topicsOf(wanted.filter((entry) => log.losses.has(entry) && !recreated.includes(entry.topic)))
  if (evicted.length > 0) replay = withGap(log, replay, {requested, reason: 'retention', topics: evicted})
  if (recreated.length > 0) replay = withGap(log, replay, {requested, reason: 'recreated', topics: recreated})
  return replay
}

/** Where a stream starts that wants the messages since a time. */
function positionAt(log: Log, names: readonly string[], time: number): number {
  const wanted = log.select(names).filter((entry) => entry.time >= time)
  if (wanted.some((entry) => log.losses.get(entry) === 'recreated')) {
    // The node doesn't know where the deleted messages begin, so it starts after the last older message of any topic.
    return log.entries.filter((entry) => entry.time < time).length
  }

  // Of a topic's evicted messages, a node remembers only the newest.
  const isForgotten = ({topic, seq}: Entry): boolean =>
    wanted.some((later) => later.topic === topic && later.seq > seq && log.losses.has(later))
  return positionBefore(
    log,
    wanted.find((entry) => !isForgotten(entry)),
  )
}

function replayOf(log: Log, entries: readonly Entry[]): Replay {
  return {start: positionBefore(log, entries[0]), gaps: [], deleted: [], entries}
}

function withGap(log: Log, replay: Replay, gap: Omit<Gap, 'firstAvailable'>): Replay {
  const firstAvailable = log.cursor(positionBefore(log, replay.entries[0]) + 1)
  return {...replay, gaps: [...replay.gaps, {...gap, firstAvailable}]}
}

function positionBefore(log: Log, entry: Entry | undefined): number {
  return entry ? entry.position - 1 : log.position
}

function topicsOf(items: readonly {readonly topic: string}[]): string[] {
  return [...new Set(items.map(({topic}) => topic))].sort()
}
