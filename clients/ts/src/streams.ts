import {culpritsOf, halve, isObsolete, needsNewerToken, subscribersOf, suspectsOf} from './blame.js'
import type {Context} from './context.js'
import {isAfter, isSameEpoch} from './cursor.js'
import {createDenial} from './denial.js'
import type {RefusedError, UnavailableError} from './error.js'
import {HANDOVER_MS, MERGE_PAUSE_MS, STREAMS_MAX} from './limits.js'
import type {Message} from './message.js'
import {SEPARATE_STREAMS} from './runtime.js'
import {startKey, type StartPosition} from './selection.js'
import {isFarAhead, rewind} from './start.js'
import type {ConnectionState} from './state.js'
import {isCurrent, isLive, openStream, type Stream, type StreamOwner} from './stream.js'
import type {Subscriber} from './subscriber.js'
import type {TokenChange} from './token.js'

/** The streams that some subscribers share. */
export interface Streams {
  add(subscriber: Subscriber): void
  remove(subscriber: Subscriber): void
  /** Moves every stream to the current token. */
  replace(change: TokenChange): void
  /** Resolves when no stream uses an outdated token, or with an error if the broker refuses the new one. */
  renewed(): Promise<RefusedError | undefined>
  /** Ends all waits, and replaces the connections that may be dead. */
  wake(networkChanged: boolean): void
  /** Closes the streams that are open. Subscribers may be added afterwards. */
  close(): void
}

/**
 * There is usually one stream. When the subscriptions change, a replacement is opened, and takes over with its
 * first event; until then the current stream continues. A subscription that starts in the past gets a stream of its
 * own, so that the others don't receive the history again, and joins them once it is up to date.
 *
 * @param onChange Gets the states of the streams.
 * @param onRefusal Gets the subscribers that have lost their stream for good, and whether no other has one.
 */
export function createStreams(
  context: Context,
  onChange: (before: readonly ConnectionState[], now: readonly ConnectionState[]) => void,
  onRefusal: (lost: readonly Subscriber[], error: RefusedError, isLast: boolean) => void,
): Streams {
  const {clock} = context
  const streams = new Set<Stream>()
  /** The replacement that is about to take over. */
  let successor: Stream | undefined
  /** The subscribers of this tick. */
  const added = new Set<Subscriber>()
  /** Subscribers for which there was no stream. They are visited again only after a stream has changed. */
  const waiting = new Set<Subscriber>()
  /** A subscriber causes only one `skipAhead`, since the merge that follows it replays some history too. */
  const skippedAhead = new WeakSet<Subscriber>()
  let hasStreamChanged = false
  let isScheduled = false
  /** Callers of `renewed`. */
  const renewals: ((error?: RefusedError) => void)[] = []
  let states: readonly ConnectionState[] = []
  const denial = createDenial(clock)
  /** Set while streams are not merged. */
  let cancelMergePause: (() => void) | undefined
  let cancelHandover: (() => void) | undefined

  const all = (): Stream[] => [...streams, ...(successor ? [successor] : [])]

  /** Merges changes within one tick. */
  const reconcileSoon = (): void => {
    if (isScheduled) return
    isScheduled = true
    queueMicrotask(reconcile)
  }

  /** Opens and closes streams to match the subscribers. */
  const reconcile = (): void => {
    isScheduled = false
    for (const subscriber of added) assign(subscriber)
    for (const stream of streams) if (!stream.positions.all.size) disband(stream)
    if (hasStreamChanged) for (const subscriber of waiting) assign(subscriber)
    hasStreamChanged = false
    if (successor?.replaces.every(({positions}) => !positions.all.size)) dropSuccessor()

    const live = [...streams].filter(isLive)
    // Several live streams are merged. A single one is replaced on request, or if its subscribers' topics changed.
    const replaced = live[1] && !cancelMergePause ? live : live.filter(isOutdated).slice(0, 1)
    if (replaced[0] && !successor) {
      successor = openStream(context, owner, 'now', replaced)
      // The nodes to try first, if the broker asked a stream to move.
      successor.nextNodes = replaced.flatMap(({nextNodes}) => nextNodes)
    }
    if (live[1] && successor?.state.kind === 'connecting') {
      cancelHandover ??= clock.after(HANDOVER_MS, freeConnections)
    } else {
      cancelHandover?.()
      cancelHandover = undefined
    }

    if (all().every(isLive)) denial.clear()
    const before = states
    states = [...streams, denial].flatMap(({state}) => state ?? [])
    onChange(before, states)
    settleRenewals()
  }

  /** Keeps one live stream. The subscribers of the others resume from their cursors on its next replacement. */
  const freeConnections = (): void => {
    dropSuccessor()
    const [kept, ...others] = [...streams].filter(isLive)
    for (const subscriber of others.flatMap(disband)) kept?.positions.add(subscriber)
    reconcileSoon()
  }

  const dropSuccessor = (): void => {
    successor?.close()
    successor = undefined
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
    const same = usable.filter((stream) => startKey(stream.from) === key)
    const live = from === 'now' ? usable.filter(isCurrent) : []
    const connecting = from === 'now' ? same.filter(({positions}) => !positions.cursor) : []
    const isBeforeCall = (stream: Stream): boolean => !start?.isLate || start.ageMs() < stream.idleMs()
    const stream =
      live.find(isBeforeCall) ??
      same.find((stream) => stream.isFresh()) ??
      connecting.find((stream) => !stream.mustReplace && isBeforeCall(stream) && stream.dispatcher.add(subscriber))
    // A connecting stream will be live soon. And not every new subscriber can have a stream of its own.
    const mustWait = connecting[0] || usable.length >= STREAMS_MAX + (live[0] ? 1 : 0)
    if (start) start.isLate = true
    added.delete(subscriber)
    if (!stream && mustWait) return void waiting.add(subscriber)
    waiting.delete(subscriber)
    const chosen = stream ?? openStream(context, owner, from, [])
    streams.add(chosen)
    chosen.add(subscriber)
  }

  /** Closes a stream, and returns the subscribers that no stream serves then. */
  const disband = (stream: Stream): Subscriber[] => {
    const suspects = suspectsOf(stream)
    for (const subscriber of suspects) {
      detach(subscriber)
      subscriber.after ??= stream.positions.cursor
    }
    stream.close()
    if (stream === successor) successor = undefined
    streams.delete(stream)
    hasStreamChanged = true
    return suspects
  }

  /** Opens a stream for each group of subscribers, which can't share one. */
  const reopen = (from: StartPosition, groups: readonly Subscriber[][], isRenewed?: boolean): void => {
    resumeMerging()
    for (const group of groups) {
      if (!group[0]) continue
      // A new subscriber must not join a stream that resumes from a cursor, which may be later than its call.
      const {after} = group[0]
      const stream = openStream(context, owner, after ? {after} : from, [], isRenewed)
      for (const subscriber of group) stream.add(subscriber)
      streams.add(stream)
    }
  }

  const split = (stream: Stream): void => reopen(stream.from, halve(disband(stream)))

  /**
   * Lets the subscribers that are ahead of a stream continue from their own positions. The stream may have begun with
   * a safety margin, or at the old cursor of a quiet topic.
   */
  const skipAhead = (stream: Stream, message: Message): void => {
    const isAhead = (subscriber: Subscriber): boolean => {
      const {after = message.id} = subscriber.shared ?? subscriber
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
    reopen(stream.from, [ahead, behind])
  }

  /** Narrows down what an intermediary rejects, so that the other subscribers don't wait for it. */
  const isolate = (stream: Stream, {status}: UnavailableError): void => {
    const {replaces} = stream
    // Other errors never end a subscription. If they hit every stream, splitting would only multiply the attempts.
    const willEnd = status && status !== 401
    const hasEvidence = willEnd || all().some((other) => isLive(other) && !replaces.includes(other))
    if (replaces[0] && suspectsOf(stream)[0]) return split(stream)
    if (replaces[1]) {
      disband(stream)
      cancelMergePause = clock.after(MERGE_PAUSE_MS, resumeMerging)
      // Their replacements show whether one of them is rejected on its own.
      for (const replaced of replaces) replaced.replace()
      return
    }
    if (!hasEvidence && (replaces[0] || streams.size > STREAMS_MAX)) return
    promote(stream)
    if (halve(subscribersOf(stream))[1]) split(stream)
  }

  const resumeMerging = (): void => {
    cancelMergePause?.()
    cancelMergePause = undefined
    reconcileSoon()
  }

  /** Lets a stream take over, if it is the replacement. */
  const promote = (stream: Stream): void => {
    if (stream !== successor) return
    for (const replaced of stream.replaces) streams.delete(replaced)
    stream.takeOver()
    streams.add(stream)
    successor = undefined
  }

  /** Retries at once during a denial, since the user may have signed in. */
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
      // Only a stream that resumes in a subscriber's own epoch tells it whether the cluster was restored.
      const {cursor, cursors} = stream.positions
      if (cursor && cursors().some((own) => own && !isSameEpoch(own, cursor))) split(stream)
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

      if (!suspectsOf(stream)[0]) {
        for (const replaced of stream.replaces) replaced.mustReplace = false
        // There are no new ones, so the token has lost a right. The old token must not keep it alive.
        if (error.status === 403) promote(stream)
      }

      // The broker names only one forbidden topic. Halving finds any others in few round trips.
      const lost = culpritsOf(stream, refusal)
      const others = disband(stream).filter((subscriber) => !lost.includes(subscriber))
      if (others[0]) {
        reopen(stream.from, halve(others), !others.some((subscriber) => needsNewerToken(subscriber, refusal)))
        if (!lost[0]) return
      }

      // Too many topics for the broker, which has no code for that, or for the longest URL of a proxy.
      if (error.message.includes('256 of') || error.status === 414) {
        error.message += SEPARATE_STREAMS
        // If streams could not be merged, nobody gets the error, but later subscribers wait for a stream.
        context.states.warn(error.message)
      }
      onRefusal(lost, error, !streams.size && !added.size && !waiting.size)
      if (!lost[0]) settleRenewals(error.code === 'invalid-token' ? error : undefined)
    },
  }

  return {
    add(subscriber) {
      added.add(subscriber)
      reconcileSoon()
      wakeIfDenied()
    },
    remove: detach,
    replace(change) {
      for (const stream of all()) {
        if (change === 'refresh' && (denial.state || waitsForApplication(stream))) stream.wake(false)
        // A request that is still on its way might be refused for the rights of before.
        if (change === 'user' || (change === 'refresh' && !isLive(stream))) stream.reconnect()
        else stream.replace(stream.nextNodes)
      }
    },
    renewed() {
      reconcileSoon()
      return new Promise((resolve) => renewals.push(resolve))
    },
    wake(networkChanged) {
      for (const stream of all()) stream.wake(networkChanged)
      for (const stream of streams) if (networkChanged || stream.idleMs() > context.keepAliveMs) stream.replace()
    },
    close() {
      for (const stream of all()) disband(stream)
      denial.clear()
      resumeMerging()
    },
  }
}

/** Whether a stream is offline for lack of a token or an address. */
function waitsForApplication({state}: Stream): boolean {
  return state.kind === 'offline' && state.error.code === 'no-way'
}

function isOutdated({mustReplace, dispatcher}: Stream): boolean {
  return mustReplace || !dispatcher.matches()
}
