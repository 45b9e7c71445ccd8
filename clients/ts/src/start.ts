// Makes a subscription start at the call of `subscribe`, however long its stream takes to open. The stream begins a
// little earlier, and the client skips what is older than the call in cluster time: see docs/protocol.md.
import {stopwatch} from './clock.js'
import type {Context} from './context.js'
import {isNewer, type Place} from './cursor.js'
import {
  CONNECTIONS_MAX,
  DRIFT_MAX,
  MARGIN_MS_MAX,
  MARGIN_MS_MIN,
  SKEW_MS_MAX,
  SLOW_MARGIN_MS,
  TOLERANCE_MS,
} from './limits.js'
import type {Message} from './message.js'
import {fieldsOf, type StartPosition} from './selection.js'
import type {Subscriber} from './subscriber.js'

/** One reading of the cluster's clock. */
export interface TimeSample {
  /** The header `Repl-Time`, in milliseconds since 1970. It is 0 for nodes before 0.5.0, which don't send it. */
  readonly time: number
  /** When the response arrived, on the monotonic clock. */
  readonly receivedAt: number
  readonly roundTripMs: number
}

/** The call of `subscribe`, as long as the subscriber's stream may still send something older. */
export interface Start {
  /**
   * `early`: the stream begins some time before the call. `exact`: it begins at the call. `joined`: it was live with
   * these topics at the call. `tail`: it begins with the last messages. `since`: it begins at or before a fixed `time`,
   * which the application has chosen, or from which a tail continues.
   */
  kind: 'early' | 'exact' | 'joined' | 'tail' | 'since'
  /** With `since`: whether the stream begins earlier for another subscriber, so that its gaps may not concern this one. */
  beginsEarlier?: boolean
  /** With `since`: a stream that begins at this time or later counts as beginning at `time`. By default, it is `time`. */
  roundedTime?: number
  /** On the monotonic clock. */
  readonly calledAt: number
  ageMs(): number
  /** Whether the call was in an earlier tick or in another tab, so that a stream may have moved past it. */
  isLate?: boolean
  /** Messages up to this one are older than the call, even if `time` can't tell. */
  readonly newest: Place | undefined
  /** The client's count of publishes at the call. */
  readonly publishes: number
  /** A lower bound for the cluster time of the call, or 0. */
  time: number
  /** A looser bound, from a response before the call, or 0. It holds even if the device's clock is set afterwards. */
  readonly estimate: number
  /** How much further than the call the next request reaches back, as long as `time` is unknown. */
  marginMs: number
  connections: number
}

/**
 * Returns `undefined` if a subscriber's start doesn't depend on a time.
 *
 * @param delayMs How long ago the call was, if it was in another tab.
 */
export function createStart({clock, states}: Context, {from, selection}: Subscriber, delayMs = 0): Start | undefined {
  const {last, isWindow, since} = fieldsOf(from)
  const isTail = last !== undefined && !isWindow
  if ((from !== 'now' && !isTail && !since) || !(selection.topics[0] || selection.patterns[0])) return undefined

  const calledAt = clock.now() - delayMs
  const elapsedMs = stopwatch(clock)
  const {sample} = states
  return {
    kind: since ? 'since' : isTail ? 'tail' : 'early',
    calledAt,
    ageMs: () => delayMs + elapsedMs(),
    newest: since ? undefined : states.newest,
    publishes: states.publishes,
    // A time of 0 counts as unknown.
    time: since ? +new Date(since) || 1 : 0,
    estimate: sample?.time ? sample.time + (calledAt - sample.receivedAt) * (1 - DRIFT_MAX) - SKEW_MS_MAX : 0,
    marginMs: Math.min(MARGIN_MS_MIN + 2 * (sample?.roundTripMs ?? Infinity), MARGIN_MS_MAX),
    connections: 0,
  }
}

/** The start at which a stream without a cursor has to begin. A stream of tails has none. */
export function earliestStart(subscribers: Iterable<Subscriber>): Start | undefined {
  const starts = [...subscribers].flatMap(({start}) => (start && start.kind !== 'tail' ? start : []))
  return starts.sort((one, other) => (one.kind === 'since' ? one.time - other.time : one.calledAt - other.calledAt))[0]
}

/** Where a stream without a cursor has to begin. A node counts a duration from the arrival of the request. */
export function positionOf({time, ageMs, marginMs}: Start): StartPosition {
  return time ? {since: new Date(time)} : {after: `${Math.ceil(ageMs() + marginMs)}ms`}
}

/**
 * Updates the subscribers' starts from the response to their stream. Returns `false` if the stream may begin too late.
 *
 * @param requested The start whose {@link positionOf} was requested, if any.
 */
export function locateStarts(
  {clock, states}: Context,
  subscribers: Iterable<Subscriber>,
  {time, receivedAt, roundTripMs}: TimeSample,
  requested: Start | undefined,
): boolean {
  const hasMargin = requested && !requested.time
  const isInTime = !hasMargin || roundTripMs <= requested.marginMs
  // Even a tight margin may bring a gap from before the call, so it has to do only if the node doesn't send its time.
  const isTight =
    !hasMargin ||
    (!time && (requested.marginMs <= 2 * roundTripMs + TOLERANCE_MS || requested.connections >= CONNECTIONS_MAX))
  const exactUntil = requested && isInTime && isTight ? requested.calledAt + TOLERANCE_MS : -Infinity
  for (const subscriber of subscribers) {
    const {start} = subscriber
    if (!start) continue
    if (start.kind === 'since') {
      if (requested) start.beginsEarlier = requested.time < (start.roundedTime ?? start.time)
      continue
    }

    // A tail that opens promptly is taken as it is. Otherwise a burst just before the call could make it longer.
    if (start.kind === 'tail' && start.ageMs() <= TOLERANCE_MS && start.publishes === states.publishes)
      subscriber.start = undefined
    if (start.kind === 'early' && start.calledAt <= exactUntil) start.kind = 'exact'
    start.connections++
    start.marginMs = roundTripMs + (roundTripMs + TOLERANCE_MS) / 4
    if (!time) continue
    // A subscriber that has joined a live stream may have called hours ago, which is too long to count back.
    const lowerBound = start.kind === 'joined' ? 0 : time + clock.now() - receivedAt - start.ageMs()
    const upperBound = time + start.calledAt - receivedAt + roundTripMs
    start.time = Math.floor(Math.max(start.time, lowerBound, start.estimate <= upperBound ? start.estimate : 0))
  }
  return isInTime
}

/**
 * Decides about a message, or without one, about a gap, which has no time. `restart` means that only the
 * broker can decide, on a stream that begins at the call.
 */
export function classify(
  {kind, time, newest, beginsEarlier}: Start,
  message?: Message,
): 'deliver' | 'skip' | 'restart' {
  if (!message) return kind === 'early' || beginsEarlier ? 'restart' : 'deliver'
  const isOld = !isNewer(message, newest) || Date.parse(message.createdAt) < time
  // A message from after the call may have pushed another such message out of the tail.
  if (kind === 'tail') return isOld || !time ? 'deliver' : 'restart'
  if (isOld) return 'skip'
  return kind === 'early' && !time ? 'restart' : 'deliver'
}

/** Whether a stream that has got to a message is so far from a start that one which begins there is worth a request. */
export function isFarAhead({start}: Subscriber, message: Message): boolean {
  // Early subscribers move together, while each fixed time needs a request of its own.
  if (start?.beginsEarlier) return Date.parse(message.createdAt) < start.time - MARGIN_MS_MIN
  return start?.kind === 'early' && start.marginMs < SLOW_MARGIN_MS
}

/** Prepares a subscriber for a stream that begins at its call. */
export function rewind(subscriber: Subscriber): void {
  const {start} = subscriber
  subscriber.after = undefined
  if (start?.kind === 'tail') {
    start.kind = 'since'
    // The time of a call is an estimate anyway. But no gap may concern messages that the subscriber has received.
    if (!subscriber.cursor) start.roundedTime = start.time - (start.time % TOLERANCE_MS)
    subscriber.from = {since: new Date(start.time)}
  } else if (start?.kind === 'since') {
    subscriber.from = {since: new Date(start.time), group: start.roundedTime ?? start.time}
  }
}
