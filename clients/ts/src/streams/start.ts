// Makes a subscription start at the call of `subscribe`, however long its stream takes to open. The stream begins a
// little earlier, and the client skips what is older than the call in cluster time: see docs/reference/protocol.md.
import {stopwatch} from '../basics/clock.js'
import {
  CONNECTIONS_MAX,
  DRIFT_MAX,
  MARGIN_MS_MAX,
  MARGIN_MS_MIN,
  SKEW_MS_MAX,
  SLOW_MARGIN_MS,
  TOLERANCE_MS,
} from '../basics/limits.js'
import {isNewer} from '../protocol/cursor.js'
import type {Message} from '../protocol/message.js'
import type {TimeSample} from '../requests/state.js'
import {fieldsOf, type StartPosition} from './selection.js'
import type {StreamContext} from './stream-context.js'
import type {Start, Subscriber} from './subscriber.js'

/**
 * Records when a subscription starts. Returns `undefined` if no time is needed, as when it resumes from a cursor.
 *
 * @param delayMs How long ago the call was, if it was in another tab.
 */
export function createStart(
  {clock, states}: StreamContext,
  {from, selection}: Subscriber,
  delayMs = 0,
): Start | undefined {
  const {last, isWindow, since} = fieldsOf(from)
  const isTail = last !== undefined && !isWindow
  const dependsOnTime = from === 'now' || isTail || since
  const hasTopics = selection.topics.length > 0 || selection.patterns.length > 0
  if (!dependsOnTime || !hasTopics) return undefined

  const calledAt = clock.now() - delayMs
  const elapsedMs = stopwatch(clock)
  const {sample} = states
  return {
    kind: since ? 'since' : isTail ? 'tail' : 'early',
    calledAt,
    ageMs: () => delayMs + elapsedMs(),
    newest: since ? undefined : states.newest,
    publishes: states.publishes,
    // A `since` of 0 becomes 1, because 0 stands for an unknown time.
    time: since ? +new Date(since) || 1 : 0,
    estimate: sample?.time ? sample.time + (calledAt - sample.receivedAt) * (1 - DRIFT_MAX) - SKEW_MS_MAX : 0,
    marginMs: Math.min(MARGIN_MS_MIN + 2 * (sample?.roundTripMs ?? Infinity), MARGIN_MS_MAX),
    connections: 0,
  }
}

/**
 * The earliest of the subscribers' starts, where a stream without a cursor has to begin. Subscribers with `{last: n}`
 * are ignored, since they ask for a number of messages instead of a time.
 */
export function earliestStart(subscribers: Iterable<Subscriber>): Start | undefined {
  const starts = [...subscribers].flatMap(({start}) => (start && start.kind !== 'tail' ? start : []))
  return starts.sort((one, other) => (one.kind === 'since' ? one.time - other.time : one.calledAt - other.calledAt))[0]
}

/**
 * The position to request for a start: its cluster time if that is known, and otherwise a duration such as `1500ms`,
 * which the node counts back from the arrival of the request.
 */
export function positionOf({time, ageMs, marginMs}: Start): StartPosition {
  return time ? {since: new Date(time)} : {after: `${Math.ceil(ageMs() + marginMs)}ms`}
}

/**
 * Uses the node's time in a stream's response to work out the cluster time of each call of `subscribe`. Returns `false`
 * if the request took longer than the history that it asked for, so that the stream may have missed messages.
 *
 * @param requested The start whose {@link positionOf} was requested, if any.
 */
export function locateStarts(
  {clock, states}: StreamContext,
  subscribers: Iterable<Subscriber>,
  {time, receivedAt, roundTripMs}: TimeSample,
  requested: Start | undefined,
): boolean {
  const hasMargin = requested && !requested.time
  const isInTime = !hasMargin || roundTripMs <= requested.marginMs

  // A stream with a margin begins before the call of `subscribe`, so it may report gaps that are too old. With the
  // node's time, the client can reopen the stream exactly at the call. If a gateway hides that time, a minimal margin
  // is the best possible, and is accepted as exact.
  const isMarginMinimal =
    hasMargin && (requested.marginMs <= 2 * roundTripMs + TOLERANCE_MS || requested.connections >= CONNECTIONS_MAX)
  const isTight = !hasMargin || (!time && isMarginMinimal)
  const exactUntil = requested && isInTime && isTight ? requested.calledAt + TOLERANCE_MS : -Infinity

  for (const subscriber of subscribers) {
    const {start} = subscriber
    if (!start) continue
    if (start.kind === 'since') {
      if (requested) start.beginsEarlier = requested.time < (start.roundedTime ?? start.time)
      continue
    }

    // If a `{last: n}` stream opens promptly, and this client has published nothing meanwhile, deliver its messages
    // unchecked. Reopening it at the time of the call could deliver more than `n` messages.
    const isPromptTail = start.kind === 'tail' && start.ageMs() <= TOLERANCE_MS && start.publishes === states.publishes
    if (isPromptTail) subscriber.start = undefined
    if (start.kind === 'early' && start.calledAt <= exactUntil) start.kind = 'exact'
    start.connections++
    start.marginMs = roundTripMs + (roundTripMs + TOLERANCE_MS) / 4
    if (!time) continue

    // The cluster time of the `subscribe` call is the node's time minus the time since the call. That is unreliable for
    // a subscriber that joined a live stream, perhaps hours ago, because the clocks may have drifted since.
    const lowerBound = start.kind === 'joined' ? 0 : time + clock.now() - receivedAt - start.ageMs()
    const upperBound = time + start.calledAt - receivedAt + roundTripMs
    start.time = Math.floor(Math.max(start.time, lowerBound, start.estimate <= upperBound ? start.estimate : 0))
  }
  return isInTime
}

/**
 * Decides whether a subscriber gets a message or, if none is given, a gap. `restart` means that the client can't tell,
 * and needs a stream that begins exactly at the call.
 */
export function classify(
  {kind, time, newest, beginsEarlier}: Start,
  message?: Message,
): 'deliver' | 'skip' | 'restart' {
  if (!message) return kind === 'early' || beginsEarlier ? 'restart' : 'deliver'

  const isOld = !isNewer(message, newest) || Date.parse(message.createdAt) < time
  // With `{last: n}`, a message from after the `subscribe` call may be one of more than `n` such messages, of which the
  // node sends only the last. Restart from the time of the call, so that none is missed.
  if (kind === 'tail') return isOld || !time ? 'deliver' : 'restart'
  if (isOld) return 'skip'
  return kind === 'early' && !time ? 'restart' : 'deliver'
}

/** Whether a subscriber's start is so far ahead of this message that a new request is cheaper than reading on. */
export function isFarAhead({start}: Subscriber, message: Message): boolean {
  // A subscriber with a `since` time needs its own request, which pays off only if it skips enough history. Subscribers
  // that start `now` need only one new request, which pays off unless the link is slow.
  if (start?.beginsEarlier) return Date.parse(message.createdAt) < start.time - MARGIN_MS_MIN
  return start?.kind === 'early' && start.marginMs < SLOW_MARGIN_MS
}

/** Resets a subscriber's position, so that its next stream begins exactly at the subscription's start time. */
export function rewind(subscriber: Subscriber): void {
  const {start} = subscriber
  subscriber.after = undefined

  if (start?.kind === 'tail') {
    start.kind = 'since'
    // Round the time down, so that `{last: n}` subscriptions made at nearly the same moment can use one stream. A
    // subscriber that has received messages keeps its exact time, or it could get a gap for those very messages.
    if (!subscriber.cursor) start.roundedTime = start.time - (start.time % TOLERANCE_MS)
    subscriber.from = {since: new Date(start.time)}
  } else if (start?.kind === 'since') {
    subscriber.from = {since: new Date(start.time), group: start.roundedTime ?? start.time}
  }
}
