// Decides which subscribers have caused the rejection of a stream that they share.
import type {RefusedError} from './error.js'
import {forbiddenName} from './policy.js'
import {covers, namesOf, union} from './selection.js'
import {isCurrent, type Refusal, type Stream} from './stream.js'
import type {Subscriber} from './subscriber.js'

/** Whether the cause of a refusal may be a subscriber that has left since the request. */
export function isObsolete(stream: Stream, refusal: Refusal): boolean {
  const wanted = union(subscribersOf(stream).map(({selection}) => selection))
  const name = rejectedName(refusal)
  return name ? !namesOf(wanted).includes(name) : !covers(wanted, refusal.selection)
}

/** The suspects that a refusal ends. The others have to try again. */
export function culpritsOf(stream: Stream, refusal: Refusal): Subscriber[] {
  const suspects = suspectsOf(stream)
  const name = rejectedName(refusal)
  if (name) return suspects.filter((each) => namesOf(each.selection).includes(name) && !needsNewerToken(each, refusal))

  // Under a new token, the existing subscribers may be the cause too. A suspect with a cursor has had a stream of its
  // own, so the merge may be the cause.
  const isInDoubt =
    halve(suspects)[1] || stream.replaces.some((replaced) => !isCurrent(replaced) || suspects[0]?.cursor)
  return isInDoubt && !isClientWide(refusal.error) ? [] : suspects
}

/** Whether the rejected token may have been requested before the subscriber began, and lack a newer permission. */
export function needsNewerToken({generation = -1}: Subscriber, refusal: Refusal): boolean {
  return generation >= refusal.generation
}

export function subscribersOf(stream: Stream): Subscriber[] {
  return [stream, ...stream.replaces].flatMap(({positions}) => [...positions.all])
}

/** The subscribers of a rejected stream, without those that a stream which it replaces still serves. */
export function suspectsOf(stream: Stream): Subscriber[] {
  return subscribersOf(stream).filter(
    (subscriber) => !stream.replaces.some(({dispatcher}) => dispatcher.has(subscriber)),
  )
}

/** Subscribers that ask for the same stay together, so there is only one part if all do. */
export function halve(subscribers: readonly Subscriber[]): Subscriber[][] {
  const byRequest = new Map<string, Subscriber[]>()
  for (const subscriber of subscribers) {
    const key = JSON.stringify([subscriber.selection, subscriber.after ?? subscriber.from])
    const group = byRequest.get(key) ?? []
    group.push(subscriber)
    byRequest.set(key, group)
  }
  const groups = [...byRequest.values()]
  return [groups.splice(0, groups.length >> 1).flat(), groups.flat()].filter((half) => half.length)
}

/** A name that the request didn't have counts as none, or no subscriber would ever be blamed. */
function rejectedName({error, selection}: Refusal): string | undefined {
  return namesOf(selection).find((name) => name === forbiddenName(error.problem))
}

/** Whether the client is refused whatever it subscribes to. Without a token, it may still read public topics. */
function isClientWide({status, code}: RefusedError): boolean {
  return status === 204 || (status === 401 && code !== 'unauthenticated')
}
