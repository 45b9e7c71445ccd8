import type {RefusedError, UnavailableError} from '../basics/error.js'
import {
  KEEP_ALIVE_OVERDUE,
  MERGE_PAUSE_MS,
  REPLACEMENT_TIMEOUT_MS,
  SELECTORS_MAX,
  STREAMS_MAX,
} from '../basics/limits.js'
import {SEPARATE_STREAMS} from '../basics/runtime.js'
import {isAfter, isSameEpoch} from '../protocol/cursor.js'
import type {Message} from '../protocol/message.js'
import type {ConnectionState} from '../requests/state.js'
import {culpritsOf, halve, isObsolete, needsNewerToken, subscribersOf, suspectsOf} from './blame.js'
import {createDenial} from './denial.js'
import {LISTS, startKey} from './selection.js'
import {isFarAhead, rewind} from './start.js'
import {isCurrent, isLive, openStream, type Refusal, type Stream, type StreamOwner} from './stream.js'
import type {CreateStreamGroup, Subscriber} from './subscriber.js'

/**
 * There is usually one stream. When the subscriptions change, a replacement is opened, and takes over with its
 * first event; until then the current stream continues. A subscription that starts in the past gets a stream of its
 * own, so that the others don't receive the history again, and joins them once it is up to date.
 */
export const createStreamGroup: CreateStreamGroup = (context, onChange, onRefusal) => {
  const {clock} = context
  const streams = new Set<Stream>()
  /** The stream that is being opened to replace one or more of `streams`. */
  let replacement: Stream | undefined
  /** The subscribers that were added in this tick, and have no stream yet. */
  const added = new Set<Subscriber>()
  /** Subscribers that could neither join nor open a stream. They are tried again whenever a stream changes. */
  const waiting = new Set<Subscriber>()
  /**
   * The subscribers for which a stream was reopened to skip unwanted history. That happens once per subscriber, because
   * merging the streams afterwards replays history again, which could cause an endless loop.
   */
  const skippedAhead = new WeakSet<Subscriber>()

  let hasStreamChanged = false
  let isScheduled = false
  /** The functions that resolve the pending calls of `renewed`. */
  const renewals: ((error?: RefusedError) => void)[] = []
  let states: readonly ConnectionState[] = []
  const denial = createDenial(clock)
  /** Set while merging is paused, because an intermediary has rejected the merged stream. */
  let cancelMergePause: (() => void) | undefined
  let cancelReplacementTimeout: (() => void) | undefined

  const all = (): Stream[] => [...streams, ...(replacement ? [replacement] : [])]

  /** Schedules one `reconcile` for all changes of this tick. */
  const reconcileSoon = (): void => {
    if (isScheduled) return
    isScheduled = true
    queueMicrotask(reconcile)
  }

  /** Opens and closes streams to match the subscribers. */
  const reconcile = (): void => {
    isScheduled = false
    for (const subscriber of added) assign(subscriber)
    for (const stream of streams) {
      if (stream.positions.all.size === 0) disband(stream)
    }
    if (hasStreamChanged) {
      for (const subscriber of waiting) assign(subscriber)
    }
    hasStreamChanged = false
    if (replacement?.replaces.every(({positions}) => positions.all.size === 0)) dropReplacement()

    replaceLiveStreams()

    if (all().every(isLive)) denial.clear()
    const before = states
    states = [...streams].map(({state, shownState}) => shownState ?? state).concat(denial.state ?? [])
    onChange(before, states)
    settleRenewals()
  }

  /** Merges the live streams if there are several. A single one is replaced on request, or if its topics changed. */
  const replaceLiveStreams = (): void => {
    const live = [...streams].filter(isLive)
    const shouldMerge = live.length > 1 && !cancelMergePause
    const replaced = shouldMerge ? live : live.filter(isOutdated).slice(0, 1)
    if (replaced.length > 0 && !replacement) {
      replacement = openStream(context, owner, 'now', replaced)
      // If the broker has asked a stream to move, the nodes that it named are tried first.
      replacement.nextNodes = replaced.flatMap(({nextNodes}) => nextNodes)
    }

    // The replacement may be waiting for one of the browser's connections, which the live streams occupy.
    if (live.length > 1 && replacement?.state.kind === 'connecting') {
      cancelReplacementTimeout ??= clock.after(REPLACEMENT_TIMEOUT_MS, freeConnections)
    } else {
      cancelReplacementTimeout?.()
      cancelReplacementTimeout = undefined
    }
  }

  /** Closes all live streams but one. Their subscribers resume from their cursors when that one is replaced. */
  const freeConnections = (): void => {
    dropReplacement()
    const [kept, ...others] = [...streams].filter(isLive)
    for (const subscriber of others.flatMap(disband)) kept?.positions.add(subscriber)
    reconcileSoon()
  }

  const dropReplacement = (): void => {
    replacement?.close()
    replacement = undefined
  }

  const settleRenewals = (error?: RefusedError): void => {
    if (all().some(({mustReplace, state}) => mustReplace && state.kind !== 'offline')) return
    for (const settle of renewals.splice(0)) settle(error)
  }

  /** Assigns a subscriber to a stream, if there is one for it now. */
  const assign = (subscriber: Subscriber): void => {
    const {from, start} = subscriber
    const key = startKey(from)
    const usable = [...streams].filter(({isRejected}) => !isRejected)
    const withSameStart = usable.filter((stream) => startKey(stream.from) === key)
    const live = from === 'now' ? usable.filter(isCurrent) : []
    const connecting = from === 'now' ? withSameStart.filter(({positions}) => !positions.cursor) : []
    /**
     * Whether a stream has received nothing since the call of `subscribe`, so that the subscriber has missed nothing.
     */
    const isBeforeCall = (stream: Stream): boolean => !start?.isLate || start.ageMs() < stream.idleMs()

    let stream = live.find(isBeforeCall) ?? withSameStart.find((candidate) => candidate.isFresh())
    // Otherwise, join a stream that is still connecting, if its request includes all of the subscriber's topics.
    for (const candidate of connecting) {
      if (stream || candidate.mustReplace || !isBeforeCall(candidate)) continue
      const hasJoined = candidate.dispatcher.add(subscriber)
      if (hasJoined) stream = candidate
    }

    if (start) start.isLate = true
    added.delete(subscriber)

    // No stream is opened if a connecting one will be live soon, or if there are too many.
    const streamsMax = live.length > 0 ? STREAMS_MAX + 1 : STREAMS_MAX
    const mustWait = connecting.length > 0 || usable.length >= streamsMax
    if (!stream && mustWait) {
      waiting.add(subscriber)
      for (const other of usable) other.stopWaitingForLoop()
      return
    }

    waiting.delete(subscriber)
    const chosen = stream ?? openStream(context, owner, from, [])
    streams.add(chosen)
    chosen.add(subscriber)
  }

  /** Closes a stream, and returns the subscribers that are left without one. */
  const disband = (stream: Stream): Subscriber[] => {
    const suspects = suspectsOf(stream)
    for (const subscriber of suspects) {
      detach(subscriber)
      subscriber.after ??= stream.positions.cursor
    }

    stream.close()
    if (stream === replacement) replacement = undefined
    streams.delete(stream)
    hasStreamChanged = true
    return suspects
  }

  /** Opens a separate stream for each group of a closed stream's subscribers. */
  const reopen = ({from, shownState}: Stream, groups: readonly Subscriber[][], isRenewed?: boolean): void => {
    resumeMerging()
    for (const group of groups) {
      const [first] = group
      if (!first) continue

      // Start the stream at a cursor instead of `now` if possible. That keeps `assign` from adding new subscribers to
      // it while it connects, which would miss any messages between their call of `subscribe` and that cursor.
      const {after} = first
      const stream = openStream(context, owner, after ? {after} : from, [], isRenewed)
      stream.shownState = shownState
      for (const subscriber of group) stream.add(subscriber)
      streams.add(stream)
    }
  }

  /** Replaces a stream with one for each half of its subscribers. */
  const split = (stream: Stream): void => reopen(stream, halve(disband(stream)))

  /**
   * Avoids downloading unwanted history, by moving the subscribers that start after `message` to a new stream. Such
   * history arrives if a stream began early as a precaution, or at another subscriber's much older cursor.
   */
  const skipAhead = (stream: Stream, message: Message): void => {
    const isAhead = (subscriber: Subscriber): boolean => {
      const {after = message.id} = subscriber.common ?? subscriber
      return isAfter(after, message.id) || isFarAhead(subscriber, message)
    }
    if (!subscribersOf(stream).some((subscriber) => isAhead(subscriber) && !skippedAhead.has(subscriber))) return

    const ahead: Subscriber[] = []
    const behind: Subscriber[] = []
    for (const subscriber of disband(stream)) {
      if (isAhead(subscriber)) skippedAhead.add(subscriber)
      if (isFarAhead(subscriber, message)) owner.restart(subscriber)
      else if (isAhead(subscriber)) ahead.push(subscriber)
      else behind.push(subscriber)
    }
    reopen(stream, [ahead, behind])
  }

  /** Bisects a stream that a proxy or firewall rejects, so that only the offending subscribers stay offline. */
  const isolate = (stream: Stream, {status}: UnavailableError): void => {
    const {replaces} = stream
    // Splitting helps only if particular topics cause the rejection. A 401 or a network error may affect all streams,
    // and is retried forever, so splitting could just multiply the retries. Those errors count only if another stream
    // works.
    const willEnd = status && status !== 401
    const hasEvidence = willEnd || all().some((other) => isLive(other) && !replaces.includes(other))
    const isReplacement = replaces.length > 0
    if (isReplacement && suspectsOf(stream).length > 0) return split(stream)

    const isMerge = replaces.length > 1
    if (isMerge) {
      disband(stream)
      cancelMergePause = clock.after(MERGE_PAUSE_MS, resumeMerging)
      // Replacing the streams one by one shows whether any of them is also rejected on its own.
      for (const replaced of replaces) replaced.replace()
      return
    }

    if (!hasEvidence && (isReplacement || streams.size > STREAMS_MAX)) return
    promote(stream)
    if (halve(subscribersOf(stream)).length > 1) split(stream)
  }

  const resumeMerging = (): void => {
    cancelMergePause?.()
    cancelMergePause = undefined
    reconcileSoon()
  }

  /** If this stream is the pending `replacement`, closes the streams that it replaces and gives it their subscribers. */
  const promote = (stream: Stream): void => {
    if (stream !== replacement) return

    for (const replaced of stream.replaces) streams.delete(replaced)
    stream.takeOver()
    streams.add(stream)
    replacement = undefined
  }

  /** Skips the backoff while a gateway denies access, since new activity suggests that the user has signed in again. */
  const wakeIfDenied = (): void => {
    if (denial.state) for (const stream of all()) stream.wake(false)
  }

  const detach = (subscriber: Subscriber): void => {
    added.delete(subscriber)
    waiting.delete(subscriber)
    for (const stream of all()) stream.dispatcher.remove(subscriber)
    reconcileSoon()
  }

  const owner: StreamOwner = {
    opened(stream) {
      promote(stream)

      // The broker reports a restore by comparing epochs with the request's single cursor. Subscribers with cursors
      // from different epochs therefore need separate streams, or some would not be told of their gap.
      const {cursor, cursors} = stream.positions
      const hasMixedEpochs = cursor && cursors().some((own) => own && !isSameEpoch(own, cursor))
      if (hasMixedEpochs) split(stream)

      wakeIfDenied()
      denial.clear()
    },
    failed(stream, error, diagnosis) {
      if (stream.isRejected) isolate(stream, error)
      // The stream keeps trying, but `refreshToken` reports the rejection at once.
      if (diagnosis?.expiry) for (const settle of renewals.splice(0)) settle(diagnosis.expiry)
      return denial.record(diagnosis)
    },
    changed() {
      hasStreamChanged = true
      reconcileSoon()
    },
    mayPause(stream) {
      if (stream.positions.all.size !== 1 || waiting.size > 0) return false
      return stream.isReplayingStart() || (streams.size === 1 && added.size === 0)
    },
    restart(subscriber) {
      detach(subscriber)
      rewind(subscriber)
      added.add(subscriber)
    },
    skipAhead,
    refused(stream, refusal) {
      const {error} = refusal
      denial.clear()
      if (isObsolete(stream, refusal)) return split(stream)

      if (suspectsOf(stream).length === 0) {
        for (const replaced of stream.replaces) replaced.mustReplace = false
        // All subscribers were accepted with the old token, so a 403 means that the user has lost a permission. Close
        // the old stream, which would otherwise keep delivering with the old token.
        if (error.status === 403) promote(stream)
      }

      // A rejection names only one forbidden topic. The remaining subscribers retry on two streams, half on each, which
      // finds any other forbidden topics in few round trips.
      const lost = culpritsOf(stream, refusal)
      const others = disband(stream).filter((subscriber) => !lost.includes(subscriber))
      if (others.length > 0) {
        const isRenewed = !others.some((subscriber) => needsNewerToken(subscriber, refusal))
        reopen(stream, halve(others), isRenewed)
        if (lost.length === 0) return
      }

      if (hasTooManyTopics(refusal)) {
        error.message += SEPARATE_STREAMS
        // A rejected merge ends no subscription, so only this warning explains why later subscribers wait for a stream.
        context.states.warn(error.message)
      }

      const isLast = streams.size === 0 && added.size === 0 && waiting.size === 0
      onRefusal(lost, error, isLast)
      if (lost.length === 0) settleRenewals(error.code === 'invalid-token' ? error : undefined)
    },
  }

  return {
    add(subscriber) {
      added.add(subscriber)
      for (const stream of streams) {
        if (!stream.isReplayingStart()) stream.stopWaitingForLoop()
      }
      reconcileSoon()
      wakeIfDenied()
    },
    remove: detach,
    replace(change) {
      for (const stream of all()) {
        if (change === 'refresh' && (denial.state || waitsForApplication(stream))) stream.wake(false)
        // Reconnect at once if the user has changed, or if permissions have changed and the stream isn't live yet.
        // Otherwise, keep the connection until a replacement with the new token is open.
        if (change === 'user' || (change === 'refresh' && !isLive(stream))) stream.reconnect()
        else stream.replace(stream.nextNodes)
      }
    },
    renewed() {
      reconcileSoon()
      return new Promise((resolve) => renewals.push(resolve))
    },
    wake(mayBeDead) {
      for (const stream of all()) {
        const isSuspect = mayBeDead || stream.idleMs() > KEEP_ALIVE_OVERDUE * context.keepAliveMs
        stream.wake(isSuspect)
        if (isSuspect && stream !== replacement) stream.replace()
      }
    },
    close() {
      for (const stream of all()) disband(stream)
      denial.clear()
      resumeMerging()
    },
  }
}

/** Whether the broker has rejected a stream that selects too much, or a proxy has rejected its long URL first. */
function hasTooManyTopics({error, selection}: Refusal): boolean {
  const selectors = LISTS.flatMap((list) => selection[list])
  return error.status === 414 || (error.code === 'invalid-query' && selectors.length > SELECTORS_MAX)
}

/** Whether a stream is offline for lack of a token or an address. */
function waitsForApplication({state}: Stream): boolean {
  return state.kind === 'offline' && state.error.code === 'no-way'
}

function isOutdated({mustReplace, dispatcher}: Stream): boolean {
  return mustReplace || !dispatcher.matches()
}
