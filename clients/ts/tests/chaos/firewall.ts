/** What the retry policy of docs/reference/protocol.md requires of a client behind a firewall. */
import type {ClientKind} from './clients.js'
import {isFirewall} from './faults.js'
import type {Call, Failure} from './protocol.js'
import {BLOCKED_TOPIC, type World} from './world.js'

/** A publish fails at its fifth unreadable error, and an outage may have raised each backoff to 15 s. */
export const REJECTION_MS = 4 * 15_000

/** Whether the client can't read the firewall's responses. */
const isUnreadable = ({faults}: World, {isBrowser}: ClientKind): boolean =>
  Boolean(isBrowser && faults.find(isFirewall)?.answer.lacksCors)

/** An unreadable error never ends a subscription. */
export const retriesForever = ({kind, topic}: Call, world: World, client: ClientKind): boolean =>
  kind === 'subscribe' && topic === BLOCKED_TOPIC && isUnreadable(world, client)

/** Whether the firewall fails the whole call, and not just one of its values. */
export function mustFail(call: Call, world: World, client: ClientKind): boolean {
  if (call.topic === BLOCKED_TOPIC) return !retriesForever(call, world, client)
  return Boolean(call.blockedValue && (call.kind === 'pipe' || client.stopsOnFailure))
}

/** Whether an error has the firewall's status, or reports an unknown outcome if the client can't read that status. */
export function reportsRejection({code, status, text}: Failure, world: World, client: ClientKind): boolean {
  if (isUnreadable(world, client)) return code === 'unreachable'
  const expected = world.faults.find(isFirewall)?.answer.status
  return status ? status === expected : new RegExp(`\\b${expected}\\b`).test(text)
}
