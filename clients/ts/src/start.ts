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

/** When a subscription starts. A subscriber keeps this for as long as its stream may still send older messages. */
export interface Start {
  /**
   * How the stream's beginning relates to the call of `subscribe`:
   * - `early`: the stream begins some time before the call.
   * - `exact`: it begins at the call.
   * - `joined`: it was already live with these topics at the call.
   * - `tail`: it begins with the last messages of each topic.
   * - `since`: it begins at or before a fixed `time`, which the application has chosen, or from which a tail continues.
   */
  kind: 'early' | 'exact' | 'joined' | 'tail' | 'since'
  /** With `since`: whether the stream begins earlier for another subscriber, so that its gaps may not concern this one. */
  beginsEarlier?: boolean
  /** With `since`: a stream that begins at this time or later counts as beginning at `time`. By default, it is `time`. */
  roundedTime?: number
  /** When `subscribe` was called, on the monotonic clock. */
  readonly calledAt: number
  ageMs(): number
  /** Whether the call was in an earlier tick or in another tab, so that a stream may have moved past it. */
  isLate?: boolean
  /**
   * The newest message that the client knew at the call. Messages up to it are older than the call, whatever `time`
   * says.
   */
  readonly newest: Place | undefined
  /** The client's count of publishes at the call. */
  readonly publishes: number
  /** A lower bound for the cluster time of the call, or 0. */
  time: number
  /**
   * A rougher lower bound than `time`, from a response before the call, or 0. Changes of the device's clock don't
   * affect it.
   */
  readonly estimate: number
  /** How much history from before the call the next request asks for, as long as `time` is unknown. */
  marginMs: number
  /** How many connections have been opened for this start. */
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
  const dependsOnTime = from === 'now' || isTail || since
  const hasTopics = selection.topics[0] || selection.patterns[0]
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

/** The earliest of the subscribers' starts, where a stream without a cursor has to begin. Tails don't count. */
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

  // Even a small margin may bring a gap from before the call, so it counts as exact only if the node sends no time.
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

    // A tail that opens promptly is accepted as it is. Restarting it could deliver more messages than were requested.
    const isPromptTail = start.kind === 'tail' && start.ageMs() <= TOLERANCE_MS && start.publishes === states.publishes
    if (isPromptTail) subscriber.start = undefined
    if (start.kind === 'early' && start.calledAt <= exactUntil) start.kind = 'exact'
    start.connections++
    start.marginMs = roundTripMs + (roundTripMs + TOLERANCE_MS) / 4
    if (!time) continue

    // Derive the cluster time of the call from its age. A `joined` call may be hours old, so clocks may have drifted.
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
  // A message from after the call may have pushed another such message out of the tail.
  if (kind === 'tail') return isOld || !time ? 'deliver' : 'restart'
  if (isOld) return 'skip'
  return kind === 'early' && !time ? 'restart' : 'deliver'
}

/** Whether a subscriber's start is so far ahead of this message that a new request is cheaper than reading on. */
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
    // Rounding lets tails with similar times share a stream. A subscriber that has received messages needs its exact
    // time, or it could get a gap for those messages.
    if (!subscriber.cursor) start.roundedTime = start.time - (start.time % TOLERANCE_MS)
    subscriber.from = {since: new Date(start.time)}
  } else if (start?.kind === 'since') {
    subscriber.from = {since: new Date(start.time), group: start.roundedTime ?? start.time}
  }
}
