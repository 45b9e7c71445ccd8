/** Honesty: only the broker's own verdict ends a call. State and errors name who failed, and never quote a token. */
import {isOfToken} from './faults.js'
import type {Failure} from './protocol.js'
import {nameOf, type Record, type Trace} from './record.js'
import type {World} from './world.js'

/** What the client was given. */
export interface Evidence {
  readonly tokens: readonly string[]
  /** Whether it got an invalid token, or none. */
  readonly hasMisled: boolean
  /** Whether the machine was so busy that a new token may have expired on its way. */
  readonly hasStalled: boolean
  /** The statuses with which nodes have answered. */
  readonly nodeStatuses: ReadonlySet<number | undefined>
}

/** The broker's verdicts on a wrong token and on none, and the client's on a user who has become a guest. */
const VERDICTS = ['invalid-token', 'unauthenticated', 'user-changed']

export function* judgeHonesty(record: Record, world: World, evidence: Evidence): Generator<string> {
  for (const trace of record.traces.values()) {
    const why = whyEnded(trace)
    if (why && !mayEnd(trace, world, evidence)) yield `${nameOf(trace)} ended without the broker's verdict: ${why}`
  }
  for (const {crash} of record.reports) if (crash) yield `uncaught: ${crash}`
  const [blame] = record.errors.flatMap((error) => wrongBlame(error, world, evidence) ?? [])
  if (blame) yield blame
  const signatures = evidence.tokens.map((token) => token.slice(token.lastIndexOf('.')))
  const quote = record.reports
    .map((each) => JSON.stringify(each))
    .find((text) => signatures.some((part) => text.includes(part)))
  if (quote) yield `a token is quoted: ${quote}`
}

function whyEnded({call: {kind, cancel}, end, wasStopped}: Trace): string | undefined {
  const isEndless = ['subscribe', 'rows', 'presence'].includes(kind) && !cancel && !wasStopped
  return end?.error?.text ?? (isEndless && end ? 'quietly' : undefined)
}

function mayEnd({call, end, mayBeRefused}: Trace, {faults, bytes}: World, {hasMisled, hasStalled}: Evidence): boolean {
  const {code = '', status, text = ''} = end?.error ?? {}
  if (VERDICTS.includes(code)) return (hasMisled && mayBeRefused) || (hasStalled && text.includes('has expired'))
  // It can't tell an outage from a wrong URL, and has to report that at once.
  if (end?.wasNeverLive && faults.some((fault) => fault.kind === 'answers')) return true
  // A proxy may really find a message of this size too large, and would refuse it again.
  const isTooLarge = bytes >= 1_000 && faults.some((fault) => fault.kind === 'answers' && fault.answer.status === 413)
  return Boolean(call.values) && isTooLarge && (status === 413 || text.includes('413'))
}

/** Timeouts blame nobody here, since a busy machine causes them too. */
function wrongBlame({code = '', status, text}: Failure, {faults}: World, {nodeStatuses}: Evidence): string | undefined {
  const blamesLink = ['unreachable', 'not-a-broker'].includes(code)
  if (blamesLink && faults.every(isOfToken)) return `only the token route has failed, but an error says: ${text}`
  const blamesRoute = code === 'no-way' && !text.includes('did not answer')
  if (blamesRoute && !faults.some(isOfToken)) return `the token route has not failed, but an error says: ${text}`
  const blamesBroker = status && !/not.(from )?a.broker|status-\d/.test(text)
  if (blamesBroker && !nodeStatuses.has(status)) return `no node has answered ${status}, but an error says: ${text}`
  return undefined
}
