/** Safety: a reader gets each message once and in order, or a gap. Each publish is stored once. */
import type {Message} from '../../src/index.js'
import {HOST, valueAt, type Backend} from './backend.js'
import {label, nameOf, type Record, type Trace} from './record.js'
import {ARCHIVE_MESSAGES, type World} from './world.js'

export async function judgeSafety(record: Record, world: World, backend: Backend): Promise<string[]> {
  await backend.catchUp()
  const out = await backend.read('out')
  const breaches = []
  for (const trace of record.traces.values()) {
    const {kind, id} = trace.call
    const found =
      kind === 'publish'
        ? ofPublish(trace, out)
        : kind === 'pipe'
          ? ofPipe(trace, await backend.read(`answer:${id}`))
          : ofReader(trace, world)
    const [first] = found
    if (first) breaches.push(`${nameOf(trace)} ${first}`)
  }
  return breaches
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

function* ofPublish({call: {values = [], cancel}, reports, end}: Trace, stored: readonly Message[]): Generator<string> {
  let lastSeq = 0
  for (const {value} of values) {
    const seqs = stored.filter((message) => message.value === value).map(({seq}) => seq)
    const acknowledged = reports.find(({acknowledged}) => acknowledged?.value === value)?.acknowledged
    if (seqs.length > 1) yield `has stored ${label(value)} ${seqs.length} times`
    if (!acknowledged && end?.end === 'done' && !cancel) yield `ended quietly without acknowledging ${label(value)}`
    if (!acknowledged) continue
    if (!seqs[0]) yield `has acknowledged ${label(value)}, which is not stored`
    if (seqs[0] !== acknowledged.seq) yield `has acknowledged ${label(value)} as ${acknowledged.seq}, not as ${seqs[0]}`
    if (acknowledged.seq < lastSeq) yield `has stored ${label(value)} before an earlier value`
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
