import {isAfter, isNewer, isRollback, isSameEpoch, type Cursor} from './cursor.js'
import {mayRepeat, recordDeletion, type Deletions} from './deletions.js'
import {UnavailableError} from './error.js'
import {DETAILED_GAP_TOPICS_MAX, GAP_TOPICS_MAX} from './limits.js'
import type {Gap, Message} from './message.js'
import {createPositions, type Positions} from './positions.js'
import {
  createPresenceSnapshots,
  type KeptLists,
  type PresenceEvent,
  type PresenceSnapshot,
} from './presence-snapshot.js'
import {createRoutes} from './routes.js'
import {covers, selects, watches, type Selection} from './selection.js'
import {classify} from './start.js'
import {runCallback, type Subscriber} from './subscriber.js'

/** Dispatches the events of one stream. An event visits only the subscribers that it is about, and the unsettled ones. */
export interface Dispatcher {
  readonly positions: Positions
  /** What the next connection has to select. */
  wanted(): Selection[]
  /** Starts again, for a connection with this selection and cursor. Subscribers that need more wait for the next one. */
  begin(selection: Selection, cursor: Cursor | undefined, lists: KeptLists): void
  /** Hands the presence to the subscribers, once the connection has brought it up to date. */
  releasePresence(): void
  /** The member list of a topic, if a connection that resumes from `cursor` can continue it. */
  list(topic: string, cursor: Cursor): PresenceSnapshot | undefined
  /**
   * Adds a subscriber that continues from the current cursor. Returns `false` if the stream doesn't select all that it
   * needs.
   */
  add(subscriber: Subscriber): boolean
  remove(subscriber: Subscriber): void
  has(subscriber: Subscriber): boolean
  /** Whether it has all of the stream's subscribers, and the stream selects exactly what they need. */
  matches(): boolean
  /**
   * Dispatches an event at position `id` to the subscribers that haven't received it. Returns whether any of them has
   * got a message.
   */
  dispatch(type: string, body: unknown, id: Cursor): boolean
  /** If a subscriber's queue is full, a promise that settles when all have space again. */
  drained(): Promise<unknown> | undefined
}

/** The data of a `repl.gap` event. */
interface GapEvent extends Gap {
  /** For each of the topics, the cursor of its last missed message. Nodes before 0.7.0 don't send it. */
  readonly lastMissed?: readonly Cursor[]
}

/** @param restart Removes a subscriber, which needs a stream that begins at its call of `subscribe`. */
export function createDispatcher(restart: (subscriber: Subscriber) => void): Dispatcher {
  const positions = createPositions()
  const {unsettled, unsettle} = positions
  /** The subscribers that the current connection serves. */
  const attached = createRoutes()
  /** The subscribers whose queue may be full. */
  const congested = new Set<Subscriber>()
  let snapshots = createPresenceSnapshots()
  /** Subscribers see no presence before the connection's first `repl.ready`, since the kept lists may be outdated. */
  let isPresenceCurrent = false
  /** Named topics that have ended (had their final message), for subscribers that are added later. */
  const ended = new Set<string>()
  /**
   * Gaps and deletions, by topic, deferred until the stream reaches a subscriber's resume cursor. The broker reports them
   * before the history, without a position. If a message of the topic follows that the subscriber has already received,
   * they are older than that message, and are dropped.
   */
  const deferred = new Map<Subscriber, Map<string, (() => void)[]>>()
  /** What the stream has reported, for subscribers that are added later. */
  const reported: {deletions?: Deletions} = {}
  let selection = attached.selection()
  /** Whether the connection still reports what happened before it was opened. */
  let isReplay = true

  const defer = (subscriber: Subscriber, topic: string, report: () => void): void => {
    const held = deferred.get(subscriber) ?? new Map<string, (() => void)[]>()
    deferred.set(subscriber, held.set(topic, [...(held.get(topic) ?? []), report]))
  }

  /** Moves a subscriber to a position, and reports what was deferred until then. Returns `false` for a duplicate. */
  const advance = (subscriber: Subscriber, id: Cursor, topic = ''): boolean => {
    const {cursor, start} = subscriber
    // A tail continues at a time, which doesn't tell a restored broker that the subscriber knows another epoch.
    if (start?.kind === 'since' && cursor && !isSameEpoch(id, cursor)) {
      subscriber.cursor = id
      reportGap(subscriber, {requested: cursor, firstAvailable: id, reason: 'epoch', topics: []})
    }

    const isNew = !subscriber.after || isAfter(id, subscriber.after)
    const held = deferred.get(subscriber)
    if (!isNew) held?.delete(topic)
    if (held && (isNew || id === subscriber.after)) {
      deferred.delete(subscriber)
      for (const reports of held.values()) reports.forEach(runCallback)
    }
    if (isNew) subscriber.after = undefined
    return isNew
  }

  /** Whether a subscriber gets this message, or without one, a gap. Either may be older than its start. */
  const admits = (subscriber: Subscriber, message?: Message): boolean => {
    const {start} = subscriber
    if (!start) return true
    if (!attached.has(subscriber)) return false
    const verdict = classify(start, message)
    if (verdict !== 'restart') return verdict === 'deliver'
    if (start.kind !== 'early') restart(subscriber)
    // They move together, so that one more stream is enough.
    else for (const other of unsettled) if (other.start?.kind === 'early' && attached.has(other)) restart(other)
    return false
  }

  /** Returns `false` if the subscriber skips the message. */
  const deliver = (subscriber: Subscriber, message: Message, id: Cursor): boolean => {
    // A node that seemed to lag behind may have been rolled back.
    if (subscriber.after === subscriber.newest?.id && isNewer(message, subscriber.newest)) subscriber.after = undefined
    if (!advance(subscriber, id, message.topic)) return false
    // The topic exists again, so its next deletion is a new one.
    subscriber.deletions?.topics.delete(message.topic)
    if (!admits(subscriber, message)) return false

    if (subscriber.start?.kind !== 'tail') subscriber.start = undefined
    subscriber.cursor = id
    runCallback(() => subscriber.message(message))
    if (subscriber.drained()) congested.add(subscriber)
    return true
  }

  const reportGap = (subscriber: Subscriber, gap: Gap): void => {
    // A stream in the new epoch can't tell what the old one had.
    if (gap.reason === 'epoch' || admits(subscriber)) runCallback(() => subscriber.gap(gap))
  }

  /** Moves all subscribers to an event that is not a message. */
  const pass = (id: Cursor, isUpToDate: boolean): void => {
    positions.pass(id)
    for (const subscriber of unsettled) {
      // A deferred gap may move the subscriber to another stream.
      const isNew = attached.has(subscriber) && advance(subscriber, id) && attached.has(subscriber)
      // A cursor from before the start would bring a backlog to whoever resumes from it.
      const {start, cursor} = subscriber
      const hasStarted = !start || (cursor ? isAfter(id, cursor) : isUpToDate)
      if (isNew && hasStarted) subscriber.cursor = id
    }
  }

  const markReady = (subscriber: Subscriber, id: Cursor): void => {
    const newest = subscriber.from === 'now' && subscriber.start?.newest
    // This node may lag behind the one from which the client knows that message.
    if (newest && isSameEpoch(newest.id, id) && isAfter(newest.id, subscriber.after ?? id)) {
      subscriber.cursor = subscriber.after = newest.id
      subscriber.newest = newest
    }
    subscriber.start = undefined
    subscriber.cursor ??= subscriber.after
    if (subscriber.deletions) subscriber.deletions.upTo ??= id
    if (!deferred.has(subscriber)) positions.settle(subscriber, id)
    runCallback(() => subscriber.ready())
  }

  const dispatchGap = ({lastMissed, ...gap}: GapEvent, id: Cursor): void => {
    const topicsMax = lastMissed ? DETAILED_GAP_TOPICS_MAX : GAP_TOPICS_MAX
    const namesAllTopics = gap.topics.length > 0 && gap.topics.length < topicsMax
    for (const subscriber of namesAllTopics ? new Set(gap.topics.flatMap(attached.of)) : attached) {
      unsettle(subscriber)
      // The stream continues with new messages only.
      if (isRollback(gap)) subscriber.after = subscriber.start = undefined
      const topics = gap.topics.filter((topic, index) => mayHaveMissed(subscriber, topic, lastMissed?.[index]))
      const mayBeAny = !namesAllTopics || topics.length >= GAP_TOPICS_MAX
      // A deletion follows. It is a new one, but a starting subscriber may have moved to another stream by then.
      for (const topic of gap.reason === 'recreated' ? topics : []) {
        if (isStarting(subscriber)) recordDeletion(subscriber, topic, id, isReplay)
        else subscriber.deletions?.topics.delete(topic)
      }
      // The first available message may be of another topic, and come before those that are lost.
      if (!mayBeAny && subscriber.after && !isAfter(gap.firstAvailable, subscriber.after))
        for (const topic of topics) defer(subscriber, topic, () => reportGap(subscriber, {...gap, topics: [topic]}))
      else if (topics[0]) reportGap(subscriber, {...gap, topics: topics.slice(0, GAP_TOPICS_MAX)})
      // On its own, since a subscriber can't tell that its part of the list is cut short.
      if (mayBeAny) reportGap(subscriber, {...gap, topics: []})
    }
  }

  const dispatchDeletion = (topic: string, id: Cursor): void => {
    // If the topic had ended, only a new stream tells later subscribers whether it is gone for good.
    if (ended.delete(topic)) selection = {...selection, topics: selection.topics.filter((other) => other !== topic)}
    const wasReplayed = isReplay
    recordDeletion(reported, topic, id, wasReplayed)
    for (const subscriber of attached.of(topic)) {
      // Only a stream that begins at the subscriber's own time shows whether the deletion is older.
      if (subscriber.start?.beginsEarlier) {
        restart(subscriber)
        continue
      }

      unsettle(subscriber)
      // The deletion may be older than the call. If newer messages were deleted with the topic, there is a gap.
      const mayBeOlder = isStarting(subscriber)
      const report = (): void => {
        if (recordDeletion(subscriber, topic, id, wasReplayed) && !mayBeOlder) subscriber.deleted(topic)
      }
      if (subscriber.after && isAfter(subscriber.after, id)) defer(subscriber, topic, report)
      else runCallback(report)
    }
  }

  const dispatchPresence = (snapshot: PresenceSnapshot): void => {
    const watchers =
      'members' in snapshot ? attached.naming('presence', snapshot.topic) : attached.naming('users', snapshot.user)
    for (const subscriber of watchers) runCallback(() => subscriber.presence(snapshot))
  }

  const dispatcher: Dispatcher = {
    positions,
    wanted: () => [attached.selection(), ...[...unsettled].map(({selection}) => selection)],
    list(topic, cursor) {
      const list = snapshots.list(topic)
      // Only a whole list says whether presence is still off.
      return list && !('off' in list) && isSameEpoch(list.at, cursor) ? list : undefined
    },
    begin(next, cursor, lists) {
      selection = next
      isReplay = true
      positions.restart(cursor)
      snapshots = createPresenceSnapshots(lists)
      isPresenceCurrent = false
      ended.clear()
      deferred.clear()
      // A subscriber that has joined the previous connection while this one was opening may need more than it selects.
      if (!covers(selection, attached.selection())) {
        for (const subscriber of attached) {
          if (covers(selection, subscriber.selection)) continue
          unsettle(subscriber)
          attached.delete(subscriber)
        }
      }
      for (const subscriber of unsettled) dispatcher.add(subscriber)
    },
    releasePresence() {
      isPresenceCurrent = true
      for (const snapshot of snapshots.all()) dispatchPresence(snapshot)
    },
    add(subscriber) {
      if (attached.has(subscriber)) return true
      if (!covers(selection, subscriber.selection)) return false
      attached.add(subscriber)
      if (subscriber.drained()) congested.add(subscriber)
      if (isStarting(subscriber) && mayRepeat(reported.deletions, positions.cursor))
        subscriber.deletions ??= {...reported.deletions, topics: new Set(reported.deletions.topics)}
      // Replays what the other subscribers know already: presence, and topics that have ended.
      for (const snapshot of snapshots.all())
        if (isPresenceCurrent && watches(subscriber.selection, snapshot))
          runCallback(() => subscriber.presence(snapshot))
      for (const topic of subscriber.selection.topics)
        if (ended.has(topic)) runCallback(() => subscriber.topicEnded(topic))
      return true
    },
    remove(subscriber) {
      positions.delete(subscriber)
      attached.delete(subscriber)
      deferred.delete(subscriber)
      congested.delete(subscriber)
    },
    has: attached.has,
    matches() {
      const wanted = attached.selection()
      return attached.size() === positions.all.size && covers(selection, wanted) && covers(wanted, selection)
    },
    dispatch(type, body, id) {
      const event = body as Message & Gap
      const isNew = positions.reach(id)
      let isDelivered = false
      if (!type.startsWith('repl.')) {
        reported.deletions?.topics.delete(event.topic)
        if (!event.end) ended.delete(event.topic)
        else if (selection.topics.includes(event.topic)) ended.add(event.topic)
        for (const subscriber of attached.of(event.topic))
          if ((isNew || !subscriber.shared) && deliver(subscriber, event, id)) isDelivered = true
      } else if (type === 'repl.topic') dispatchDeletion(event.topic, id)
      else if (type === 'repl.gap') dispatchGap(event, id)
      else if (type === 'repl.end') {
        ended.add(event.topic)
        pass(id, true)
        for (const subscriber of attached.naming('topics', event.topic))
          runCallback(() => subscriber.topicEnded(event.topic))
      } else if (type === 'repl.presence') {
        const snapshot = snapshots.apply(event as unknown as PresenceEvent, id)
        if (!snapshot) return false
        if (isPresenceCurrent) dispatchPresence(snapshot)
      } else if (type === 'repl.ready') {
        isReplay = false
        if (reported.deletions) reported.deletions.upTo ??= id
        pass(id, true)
        for (const subscriber of unsettled) if (attached.has(subscriber)) markReady(subscriber, id)
      } else pass(id, false)
      isReplay ||= type === 'repl.poll'
      positions.cursor = id
      return isDelivered
    },
    drained() {
      for (const subscriber of congested) if (!subscriber.drained()) congested.delete(subscriber)
      return congested.size ? Promise.all([...congested].map((subscriber) => subscriber.drained())) : undefined
    },
  }
  return dispatcher
}

/** Whether a topic's lost messages concern a subscriber, which may be further ahead than its stream. */
function mayHaveMissed({selection, after}: Subscriber, topic: string, lastMissed: Cursor | undefined): boolean {
  const isPastLoss = after && lastMissed && !isAfter(lastMissed, after)
  return !isPastLoss && selects(selection, topic)
}

/** Whether a subscriber wants only what happens after its call, and its stream may not have got there yet. */
function isStarting({start, cursor, from}: Subscriber): boolean {
  return !!start && !cursor && from === 'now'
}

/** Parses the JSON of an event. */
export function parse(data: string): unknown {
  try {
    return JSON.parse(data)
  } catch (error) {
    throw new UnavailableError('not-a-broker', 'an event is not JSON', error)
  }
}
