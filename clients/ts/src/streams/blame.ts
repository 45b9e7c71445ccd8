// Decides which subscribers have caused the rejection of their stream.
import type {RefusedError} from '../basics/error.js'
import {forbiddenName} from '../requests/policy.js'
import {covers, namesOf, union} from './selection.js'
import {isCurrent, type Refusal, type Stream} from './stream.js'
import type {Subscriber} from './subscriber.js'

/** Whether the cause of a refusal may be a subscriber that has left since the request. */
export function isObsolete(stream: Stream, refusal: Refusal): boolean {
  const wanted = union(subscribersOf(stream).map(({selection}) => selection))
  const name = rejectedName(refusal)
  return name ? !namesOf(wanted).includes(name) : !covers(wanted, refusal.selection)
}

/** Returns the subscribers that must end because of a refusal. The stream's other subscribers try again. */
export function culpritsOf(stream: Stream, refusal: Refusal): Subscriber[] {
  const suspects = suspectsOf(stream)
  const name = rejectedName(refusal)
  if (name) return suspects.filter((each) => namesOf(each.selection).includes(name) && !needsNewerToken(each, refusal))

  const haveDifferentRequests = halve(suspects).length > 1
  // If this stream was opened to switch tokens, the new token may lack a permission that an older subscriber needs.
  const mayBeDueToToken = !stream.replaces.every(isCurrent)
  // A subscriber that has a cursor was accepted before. The cause may then be the combination of several streams in one
  // request, such as a URL that is too long, rather than that subscriber.
  const mayBeDueToMerge = stream.replaces.length > 0 && suspects[0]?.cursor
  const isInDoubt = haveDifferentRequests || mayBeDueToToken || mayBeDueToMerge
  return isInDoubt && !isClientWide(refusal.error) ? [] : suspects
}

/**
 * Whether the rejected token may have been requested before the call of `subscribe`. It could then lack a permission
 * that was granted just before the call, so the subscriber should try again with a new token.
 */
export function needsNewerToken({generation = -1}: Subscriber, refusal: Refusal): boolean {
  return generation >= refusal.generation
}

/** The subscribers of a stream, and of the streams that it is about to replace. */
export function subscribersOf(stream: Stream): Subscriber[] {
  return [stream, ...stream.replaces].flatMap(({positions}) => [...positions.all])
}

/** The subscribers that may have caused a rejection: all except those that a working, older stream still serves. */
export function suspectsOf(stream: Stream): Subscriber[] {
  return subscribersOf(stream).filter(
    (subscriber) => !stream.replaces.some(({dispatcher}) => dispatcher.has(subscriber)),
  )
}

/** Splits subscribers into two groups. Those with identical requests stay together, so there may be only one group. */
export function halve(subscribers: readonly Subscriber[]): Subscriber[][] {
  const byRequest = new Map<string, Subscriber[]>()
  for (const subscriber of subscribers) {
    const key = JSON.stringify([subscriber.selection, subscriber.after ?? subscriber.from])
    const group = byRequest.get(key) ?? []
    group.push(subscriber)
    byRequest.set(key, group)
  }

  const groups = [...byRequest.values()]
  const middle = Math.floor(groups.length / 2)
  return [groups.slice(0, middle).flat(), groups.slice(middle).flat()].filter((half) => half.length > 0)
}

/**
 * The topic or pattern that the broker has forbidden. A name that wasn't in the request is ignored, because it would
 * match no subscriber, and the stream would be retried forever.
 */
function rejectedName({error, selection}: Refusal): string | undefined {
  return namesOf(selection).find((name) => name === forbiddenName(error.problem))
}

/** Whether the client is refused whatever it subscribes to. Without a token, it may still read public topics. */
function isClientWide({status, code}: RefusedError): boolean {
  return status === 204 || (status === 401 && code !== 'unauthenticated')
}
