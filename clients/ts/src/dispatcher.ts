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

/**
 * Passes the events of one stream to its subscribers. An event visits only the subscribers of its topic, and those that
 * have a position of their own (see {@link Positions}).
 */
export interface Dispatcher {
  readonly positions: Positions
  /** The selections that the next connection has to cover. */
  wanted(): Selection[]
  /** Resets the dispatcher for a new connection. Subscribers that the selection doesn't cover wait for a later one. */
  begin(selection: Selection, cursor: Cursor | undefined, lists: KeptLists): void
  /** Delivers the presence snapshots, which are held back until the connection has brought them up to date. */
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
  /** Whether the connection serves all of the stream's subscribers, and selects nothing else. */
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

/** @param restart Moves a subscriber to another stream, which begins exactly at its call of `subscribe`. */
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
  /**
   * The deletions that the stream has reported. Subscribers that are added later must not mistake them for new ones.
   */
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
    // A tail that was restarted asks for a time instead of a cursor. The broker then can't notice that the subscriber
    // comes from another epoch, so the client reports that gap itself.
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

  /**
   * Whether a message is recent enough for a subscriber's start. Without a message, the question is about a gap. If
   * this stream can't tell, the subscriber is restarted on another one.
   */
  const checkStart = (subscriber: Subscriber, message?: Message): boolean => {
    const {start} = subscriber
    if (!start) return true
    if (!attached.has(subscriber)) return false

    const verdict = classify(start, message)
    if (verdict !== 'restart') return verdict === 'deliver'

    if (start.kind === 'early') {
      // All early subscribers restart together, so that they need only one more stream.
      for (const other of unsettled) {
        if (other.start?.kind === 'early' && attached.has(other)) restart(other)
      }
    } else {
      restart(subscriber)
    }
    return false
  }

  /** Returns `false` if the subscriber skips the message. */
  const deliver = (subscriber: Subscriber, message: Message, id: Cursor): boolean => {
    // `markReady` may have moved `after` ahead for a lagging node. If the node was rolled back instead, new messages
    // reuse those cursors, and must not be skipped.
    if (subscriber.after === subscriber.newest?.id && isNewer(message, subscriber.newest)) subscriber.after = undefined
    if (!advance(subscriber, id, message.topic)) return false

    // The topic exists again, so its next deletion is a new one.
    subscriber.deletions?.topics.delete(message.topic)
    if (!checkStart(subscriber, message)) return false

    if (subscriber.start?.kind !== 'tail') subscriber.start = undefined
    subscriber.cursor = id
    runCallback(() => subscriber.message(message))
    if (subscriber.drained()) congested.add(subscriber)
    return true
  }

  const reportGap = (subscriber: Subscriber, gap: Gap): void => {
    // A change of epoch is always reported, since no stream can show whether the lost messages preceded the start.
    if (gap.reason === 'epoch' || checkStart(subscriber)) runCallback(() => subscriber.gap(gap))
  }

  /** Moves all subscribers to an event that is not a message. */
  const pass = (id: Cursor, isUpToDate: boolean): void => {
    positions.pass(id)
    for (const subscriber of unsettled) {
      if (!attached.has(subscriber)) continue
      const isNew = advance(subscriber, id)
      // Reporting a deferred gap may have moved the subscriber to another stream.
      if (!isNew || !attached.has(subscriber)) continue

      // The application must not see a cursor from before the start: resuming from it would replay older messages.
      const {start, cursor} = subscriber
      const hasStarted = !start || (cursor ? isAfter(id, cursor) : isUpToDate)
      if (hasStarted) subscriber.cursor = id
    }
  }

  const markReady = (subscriber: Subscriber, id: Cursor): void => {
    const newest = subscriber.from === 'now' && subscriber.start?.newest
    // This node may lag behind, and send messages later that the client had seen before the call. Skip those too.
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

  /** Returns whether any subscriber has received the message. `isNew` says whether the settled subscribers lack it. */
  const dispatchMessage = (message: Message, id: Cursor, isNew: boolean): boolean => {
    const {topic, end} = message
    reported.deletions?.topics.delete(topic)
    if (!end) ended.delete(topic)
    else if (selection.topics.includes(topic)) ended.add(topic)

    let isDelivered = false
    for (const subscriber of attached.of(topic)) {
      if (subscriber.shared && !isNew) continue
      if (deliver(subscriber, message, id)) isDelivered = true
    }
    return isDelivered
  }

  const dispatchGap = ({lastMissed, ...gap}: GapEvent, id: Cursor): void => {
    const topicsMax = lastMissed ? DETAILED_GAP_TOPICS_MAX : GAP_TOPICS_MAX
    const namesAllTopics = gap.topics.length > 0 && gap.topics.length < topicsMax
    const candidates = namesAllTopics ? new Set(gap.topics.flatMap(attached.of)) : attached

    for (const subscriber of candidates) {
      unsettle(subscriber)
      // After a rollback, the stream sends only new messages, so none may be skipped.
      if (isRollback(gap)) {
        subscriber.after = undefined
        subscriber.start = undefined
      }

      const topics = gap.topics.filter((topic, index) => mayHaveMissed(subscriber, topic, lastMissed?.[index]))
      const mayBeAny = !namesAllTopics || topics.length >= GAP_TOPICS_MAX

      // A deletion event follows, and must not count as a repetition. A starting subscriber records the deletion now,
      // since the gap may move it to another stream.
      if (gap.reason === 'recreated') {
        for (const topic of topics) {
          if (isStarting(subscriber)) recordDeletion(subscriber, topic, id, isReplay)
          else subscriber.deletions?.topics.delete(topic)
        }
      }

      // Even a subscriber past `firstAvailable` may be affected, because that message may belong to another topic.
      const isAhead = subscriber.after && !isAfter(gap.firstAvailable, subscriber.after)
      if (isAhead && !mayBeAny) {
        for (const topic of topics) defer(subscriber, topic, () => reportGap(subscriber, {...gap, topics: [topic]}))
      } else if (topics.length > 0) {
        reportGap(subscriber, {...gap, topics: topics.slice(0, GAP_TOPICS_MAX)})
      }

      // A subscriber can't tell that its list is incomplete, so it also gets a gap that stands for any topic.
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
      // If presence was off, ask for the whole list again: a list of changes wouldn't say whether it still is.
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
      if (isStarting(subscriber) && mayRepeat(reported.deletions, positions.cursor)) {
        subscriber.deletions ??= {...reported.deletions, topics: new Set(reported.deletions.topics)}
      }

      // Replay what the other subscribers know already: presence, and topics that have ended.
      for (const snapshot of snapshots.all()) {
        if (isPresenceCurrent && watches(subscriber.selection, snapshot)) {
          runCallback(() => subscriber.presence(snapshot))
        }
      }
      for (const topic of subscriber.selection.topics) {
        if (ended.has(topic)) runCallback(() => subscriber.topicEnded(topic))
      }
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
        isDelivered = dispatchMessage(event, id, isNew)
      } else if (type === 'repl.topic') {
        dispatchDeletion(event.topic, id)
      } else if (type === 'repl.gap') {
        dispatchGap(event, id)
      } else if (type === 'repl.end') {
        ended.add(event.topic)
        pass(id, true)
        for (const subscriber of attached.naming('topics', event.topic)) {
          runCallback(() => subscriber.topicEnded(event.topic))
        }
      } else if (type === 'repl.presence') {
        const snapshot = snapshots.apply(event as unknown as PresenceEvent, id)
        if (!snapshot) return false
        if (isPresenceCurrent) dispatchPresence(snapshot)
      } else if (type === 'repl.ready') {
        isReplay = false
        if (reported.deletions) reported.deletions.upTo ??= id
        pass(id, true)
        for (const subscriber of unsettled) if (attached.has(subscriber)) markReady(subscriber, id)
      } else {
        pass(id, false)
      }

      // The next poll begins with a replay, like any new connection.
      if (type === 'repl.poll') isReplay = true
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
