import {runCallback} from '../basics/callbacks.js'
import {UnavailableError} from '../basics/error.js'
import {DETAILED_GAP_TOPICS_MAX, GAP_TOPICS_MAX} from '../basics/limits.js'
import {isAfter, isNewer, isSameEpoch, type Cursor} from '../protocol/cursor.js'
import {isRollback, type Gap, type Message} from '../protocol/message.js'
import {
  createPresenceSnapshots,
  type KeptLists,
  type PresenceEvent,
  type PresenceSnapshot,
} from '../protocol/presence-snapshot.js'
import {mayRepeat, recordDeletion, type Deletions} from './deletions.js'
import {createPositions, type Positions} from './positions.js'
import {createRoutes} from './routes.js'
import {covers, selects, watches, type Selection} from './selection.js'
import {classify} from './start.js'
import type {Subscriber} from './subscriber.js'

/**
 * Passes the events of one stream to its subscribers. To stay fast with many subscribers, it handles only those of the
 * event's topic, and those whose position is tracked individually (see {@link Positions}).
 */
export interface Dispatcher {
  readonly positions: Positions
  /** The topics, patterns and presence that the subscribers need the next connection to request. */
  wanted(): Selection[]
  /**
   * Resets the dispatcher for a new connection. A subscriber that needs more than the connection's `selection` gets no
   * events until a later connection includes all of its topics.
   */
  begin(selection: Selection, cursor: Cursor | undefined, lists: KeptLists): void
  /** Delivers the member lists and online statuses, which are withheld until a new connection has caught up. */
  releasePresence(): void
  /** The known member list of a topic, if a connection that resumes from `cursor` needs only the changes to it. */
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
}

/** The data of a `repl.gap` event. */
interface GapEvent extends Gap {
  /** For each of the topics, the cursor of its last missed message. It is sent only with `gaps=detailed`. */
  readonly lastMissed?: readonly Cursor[]
}

/** @param restart Moves a subscriber to another stream, which begins exactly at its call of `subscribe`. */
export function createDispatcher(restart: (subscriber: Subscriber) => void): Dispatcher {
  const positions = createPositions()
  const {unsettled, unsettle} = positions
  /** The subscribers that the current connection serves. */
  const attached = createRoutes()

  let snapshots = createPresenceSnapshots()
  /**
   * Whether presence may be delivered. It is `false` until the connection has caught up (`repl.ready`), since member
   * lists from the previous connection may be outdated.
   */
  let isPresenceCurrent = false
  /** The topics, selected by name, that have had their final message. Subscribers that join later are told of them. */
  const ended = new Set<string>()

  /**
   * Postponed reports of gaps and deletions, by subscriber and topic. A merged stream may resume before a subscriber's
   * own cursor, and report losses that are too old to concern that subscriber. A report is dropped if the stream then
   * replays a message of the topic from before the cursor, and is delivered otherwise.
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
    const earlier = held.get(topic) ?? []
    held.set(topic, [...earlier, report])
    deferred.set(subscriber, held)
  }

  /** Moves a subscriber to a position, and reports what was deferred until then. Returns `false` for a duplicate. */
  const advance = (subscriber: Subscriber, id: Cursor, topic = ''): boolean => {
    const {cursor, start} = subscriber
    // A `{last: n}` subscription that has moved to another stream resumes from a time instead of a cursor. A time has
    // no epoch, so the broker can't detect that the cluster was restored meanwhile. The client reports that gap itself.
    if (start?.kind === 'since' && cursor && !isSameEpoch(id, cursor)) {
      reportGap(subscriber, {requested: cursor, firstAvailable: id, reason: 'epoch', topics: []})
      subscriber.cursor = id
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
   * Whether a message, or a gap if `message` is omitted, is recent enough to be delivered to a new subscriber. If that
   * can't be determined, the subscriber is moved to a stream that begins exactly where its subscription starts.
   */
  const checkStart = (subscriber: Subscriber, message?: Message): boolean => {
    const {start} = subscriber
    if (!start) return true
    if (!attached.has(subscriber)) return false

    const verdict = classify(start, message)
    if (verdict !== 'restart') return verdict === 'deliver'

    if (start.kind === 'early') {
      // Move every subscriber for which this stream began too early, so that they can all use one new stream.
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
    // `markReady` may have set `after` to a message that the node didn't have yet, assuming that the node was lagging.
    // If the node was restored from an old disk instead, it may reuse cursors below data format 12. Stop skipping at the
    // first message that is newer by cursor or by creation time.
    if (subscriber.after === subscriber.newest?.id && isNewer(message, subscriber.newest)) subscriber.after = undefined
    if (!advance(subscriber, id, message.topic)) return false

    // The topic exists again, so its next deletion is a new one.
    subscriber.deletions?.topics.delete(message.topic)
    if (!checkStart(subscriber, message)) return false

    if (subscriber.start?.kind !== 'tail') subscriber.start = undefined
    subscriber.cursor = id
    runCallback(() => subscriber.message(message))
    return true
  }

  const reportGap = (subscriber: Subscriber, gap: Gap): void => {
    // Gaps from before the subscription began are hidden. A change of epoch (a restore) is always reported, because it
    // is unknown when the lost messages were published.
    if (gap.reason === 'epoch' || checkStart(subscriber)) runCallback(() => subscriber.gap(gap))
  }

  /** Advances the cursors of all subscribers to the `id` of a control event, such as `repl.ready`. */
  const pass = (id: Cursor, isUpToDate: boolean): void => {
    positions.pass(id)
    for (const subscriber of unsettled) {
      if (!attached.has(subscriber)) continue
      const isNew = advance(subscriber, id)
      // Reporting a deferred gap may have moved the subscriber to another stream.
      if (!isNew || !attached.has(subscriber)) continue

      // The stream may begin before the call of `subscribe`. Don't expose a cursor from that period: an application
      // that resumed from it would get messages from before its subscription.
      const {start, cursor} = subscriber
      const hasStarted = !start || (cursor ? isAfter(id, cursor) : isUpToDate)
      if (hasStarted) subscriber.cursor = id
    }
  }

  const markReady = (subscriber: Subscriber, id: Cursor): void => {
    const newest = subscriber.from === 'now' && subscriber.start?.newest
    // A lagging node may still send messages that the client had seen before `subscribe` was called. Skip them.
    if (newest && isSameEpoch(newest.id, id) && isAfter(newest.id, subscriber.after ?? id)) {
      subscriber.cursor = newest.id
      subscriber.after = newest.id
      subscriber.newest = newest
    }

    subscriber.start = undefined
    subscriber.cursor ??= subscriber.after
    if (subscriber.deletions) subscriber.deletions.upTo ??= id
    if (!deferred.has(subscriber)) positions.settle(subscriber, id)
    runCallback(() => subscriber.ready())
  }

  /**
   * Returns whether any subscriber has received the message. `isNew` is `false` if the subscribers with the
   * common position already got the message from an earlier connection.
   */
  const dispatchMessage = (message: Message, id: Cursor, isNew: boolean): boolean => {
    const {topic, end} = message
    reported.deletions?.topics.delete(topic)
    if (!end) ended.delete(topic)
    else if (selection.topics.includes(topic)) ended.add(topic)

    let isDelivered = false
    for (const subscriber of attached.of(topic)) {
      if (subscriber.common && !isNew) continue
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
      // A node that was restored from an old disk sends its retained messages again, so stop filtering out duplicates.
      if (isRollback(gap)) {
        subscriber.after = undefined
        subscriber.start = undefined
      }

      const topics = gap.topics.filter((topic, index) => mayHaveMissed(subscriber, topic, lastMissed?.[index]))
      const mayBeAny = !namesAllTopics || topics.length >= GAP_TOPICS_MAX

      // The broker follows a `recreated` gap with a deletion event. Forget the topic's earlier deletion, so that this
      // event isn't dropped as a duplicate. For a subscriber that is still starting, mark the deletion as known
      // instead, since it may predate the subscription, and the gap may move the subscriber to another stream.
      if (gap.reason === 'recreated') {
        for (const topic of topics) {
          if (isStarting(subscriber)) recordDeletion(subscriber, topic, id, isReplay)
          else subscriber.deletions?.topics.delete(topic)
        }
      }

      // A subscriber whose cursor is past `firstAvailable` may still have missed messages, since the loss can end later
      // in some topics. Its report is postponed until the replayed messages show whether it is affected.
      const isAhead = subscriber.after && !isAfter(gap.firstAvailable, subscriber.after)
      if (isAhead && !mayBeAny) {
        for (const topic of topics) defer(subscriber, topic, () => reportGap(subscriber, {...gap, topics: [topic]}))
      } else if (topics.length > 0) {
        reportGap(subscriber, {...gap, topics: topics.slice(0, GAP_TOPICS_MAX)})
      }

      // If the list of affected topics may be incomplete, report a gap with an empty list, which means "any topic".
      if (mayBeAny) reportGap(subscriber, {...gap, topics: []})
    }
  }

  const dispatchDeletion = (topic: string, id: Cursor): void => {
    // Treat an ended topic that is deleted as no longer selected. A later subscriber then causes a new connection, on
    // which the broker reports the topic's current state.
    if (ended.delete(topic)) selection = {...selection, topics: selection.topics.filter((other) => other !== topic)}

    const wasReplayed = isReplay
    recordDeletion(reported, topic, id, wasReplayed)
    for (const subscriber of attached.of(topic)) {
      // This stream began before the subscriber's start time, and a deletion has no timestamp. Move the subscriber to a
      // stream that begins at its own start, which reports the deletion only if it is relevant.
      if (subscriber.start?.beginsEarlier) {
        restart(subscriber)
        continue
      }

      unsettle(subscriber)
      // A subscriber that is still starting isn't told, since the deletion may predate its call of `subscribe`. If the
      // deletion has removed messages that the subscriber should have received, it gets a gap instead.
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
      // If the topic had presence turned off, request the full list again. Only a full list says whether it is still
      // off.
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

      // A subscriber that was added after this connection was requested may need topics that the request lacks. Detach
      // it until a later connection includes them.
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
  }
  return dispatcher
}

/** Whether a topic's lost messages concern a subscriber, which may be further ahead than its stream. */
function mayHaveMissed({selection, after}: Subscriber, topic: string, lastMissed: Cursor | undefined): boolean {
  const isPastLoss = after && lastMissed && !isAfter(lastMissed, after)
  return !isPastLoss && selects(selection, topic)
}

/** Whether a subscriber starts `now`, and its stream may still be sending events from before the `subscribe` call. */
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
