/** Safety: a reader gets each message once and in order, or a gap. Each publish is stored once. */
import type {Message} from '../../src/index.js'
import {HOST, valueAt, type Backend} from './backend.js'
import type {ClientKind} from './clients.js'
import {mustFail, reportsRejection} from './firewall.js'
import {FIRST_RESULT_SEQ, type Jobs} from './jobs.js'
import {label, nameOf, type Record, type Trace} from './record.js'
import {ARCHIVE_MESSAGES, type World} from './world.js'

/** How far the time in a response may lag: `Date` has whole seconds, and a busy follower hears late from its leader. */
const CLOCK_ERROR_MS = 5_000

export async function judgeSafety(
  record: Record,
  world: World,
  client: ClientKind,
  backend: Backend,
  jobs: Jobs,
): Promise<string[]> {
  await backend.catchUp()
  const out = await backend.read('out')
  const breaches = []
  for (const trace of record.traces.values()) {
    const {kind, topic, values} = trace.call
    const stored = kind === 'pipe' ? await backend.read(topic) : out
    const [first] = values
      ? [
          ...(kind === 'pipe' ? ofPipe(trace, stored) : ofPublish(trace, stored, client)),
          ...ofStoppedWriter(trace, stored, world, client),
        ]
      : [...ofStart(trace, jobs), ...ofReader(trace, world)]
    if (first) breaches.push(`${nameOf(trace)} ${first}`)
  }
  return breaches
}

/** A subscription gets all that is published after its start, or a gap. It may get what is older by a round trip. */
function* ofStart(
  {call, reports, calledAt, firstMessageAt = Infinity, firstDueSeq}: Trace,
  jobs: Jobs,
): Generator<string> {
  const seq = reports.find(({message, gap}) => message ?? gap)?.message?.seq
  const dueSeq = call.lastSeq ? FIRST_RESULT_SEQ : firstDueSeq
  if (!seq || !dueSeq || call.from !== 'now') return
  if (seq > dueSeq) yield `began with message ${seq}, although ${dueSeq} was published after it had started`
  const ageMs = Math.round(calledAt - jobs.preparedAt)
  const roundTripMsMax = firstMessageAt - calledAt
  if (call.lastSeq && seq < dueSeq && ageMs > roundTripMsMax + CLOCK_ERROR_MS) {
    yield `got a message from ${ageMs} ms before its start`
  }
}

function* ofReader({call: {kind, from}, reports, end}: Trace, {bytes, kept}: World): Generator<string> {
  const isHistory = kind === 'history'
  let next = isHistory || (from === 'earliest' && kept >= 1_000) ? 1 : undefined
  let hasGap = false
  for (const {message, gap, view} of reports) {
    hasGap ||= Boolean(gap)
    if (gap && kept >= 1_000) yield 'has a gap, though the topic keeps all messages'
    if (kind === 'presence' && view && !view.includes(HOST)) yield `lacks a member who never left: [${view}]`
    if (!message) continue
    const {seq, value} = message
    if (value !== valueAt(seq, isHistory ? bytes : 0)) yield `got ${label(value)} as message ${seq}`
    if (next && (hasGap ? seq < next : seq !== next)) yield `got message ${seq} in place of ${next}`
    next = seq + 1
    hasGap = false
  }
  if (end && end !== reports.at(-1)) yield 'went on after its end'
  if (isHistory && end?.end === 'done' && next !== ARCHIVE_MESSAGES + 1) yield `ended quietly before message ${next}`
}

function* ofPublish(
  {call: {values = [], cancel, blockedValue}, reports, end}: Trace,
  stored: readonly Message[],
  {isUnordered}: ClientKind,
): Generator<string> {
  let lastSeq = 0
  for (const {value} of values) {
    const seqs = stored.filter((message) => message.value === value).map(({seq}) => seq)
    const acknowledged = reports.find(({acknowledged}) => acknowledged?.value === value)?.acknowledged
    if (seqs.length > 1) yield `has stored ${label(value)} ${seqs.length} times`
    const hasFailed = value === blockedValue && reports.some(({error}) => error)
    if (!acknowledged && !hasFailed && end?.end === 'done' && !cancel)
      yield `ended quietly without acknowledging ${label(value)}`
    if (!acknowledged) continue
    if (!seqs[0]) yield `has acknowledged ${label(value)}, which is not stored`
    if (seqs[0] !== acknowledged.seq) yield `has acknowledged ${label(value)} as ${acknowledged.seq}, not as ${seqs[0]}`
    if (acknowledged.seq < lastSeq && !isUnordered) yield `has stored ${label(value)} before an earlier value`
    lastSeq = acknowledged.seq
  }
}

function* ofPipe({call: {values = []}, end}: Trace, stored: readonly Message[]): Generator<string> {
  const pieces = stored.filter(({end}) => !end)
  for (const [n, {value}] of pieces.entries())
    if (value !== values[n]?.value) yield `has stored ${label(value)} as piece ${n}`
  const isCalledWhole = stored.some(({end, headers}) => end && headers['repl.end'] !== 'failed')
  if (end?.end === 'done' && !isCalledWhole) yield 'has succeeded, but its topic has not ended as whole'
  if (isCalledWhole && pieces.length < values.length) yield `calls ${pieces.length} of ${values.length} pieces whole`
}

/** A writer that stops at the blocked value has stored all values before it, and no others. */
function* ofStoppedWriter(
  {call, end}: Trace,
  stored: readonly Message[],
  world: World,
  client: ClientKind,
): Generator<string> {
  const {values = [], blockedValue} = call
  if (!blockedValue || !end?.error || !mustFail(call, world, client)) return
  // An outage with the firewall's status may fail a command that has not reached the broker yet.
  const wasRejected = reportsRejection(end.error, world, client) && !end.wasNeverLive
  const blockedAt = values.findIndex(({value}) => value === blockedValue)
  for (const [n, {value}] of values.entries()) {
    const isStored = stored.some((message) => message.value === value)
    if (n > blockedAt && isStored) yield `has stored ${label(value)} after the blocked value`
    if (n < blockedAt && !isStored && wasRejected) yield `has dropped ${label(value)} with the blocked value`
  }
}
