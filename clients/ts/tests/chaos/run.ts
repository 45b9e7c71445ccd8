import {setTimeout as sleep} from 'node:timers/promises'

import {until, WAIT_TIMEOUT_MS} from '../support/cluster.js'
import {Application} from './application.js'
import {Backend} from './backend.js'
import type {ClientKind} from './clients.js'
import {Faults, isOutage} from './faults.js'
import {Gateway} from './gateway.js'
import {judgeHonesty} from './honesty.js'
import {settle, watchStalls} from './pace.js'
import {missing, PROGRESS_MS} from './progress.js'
import type {Call, Report} from './protocol.js'
import {nameOf, Record} from './record.js'
import {judgeSafety} from './safety.js'
import type {Scope} from './scope.js'
import {startWire} from './wire.js'
import {transferMs, type World} from './world.js'

/** Longer than the actor's own timers. */
const REST_MS = 15_000

/** Within the ten minutes for which the broker remembers keys. */
const PATIENCE_MS = 9 * 60_000

/** Runs one client through a world: client → wire → gateway → nodes. Returns the breaches of the four rules. */
export async function run(
  scope: Scope,
  nodes: readonly string[],
  world: World,
  client: ClientKind,
  started: () => void,
): Promise<string[]> {
  const faults = new Faults()
  faults.listen((fault, hasBegun) => scope.note(`${hasBegun ? 'BEGINS' : 'ENDS'} ${JSON.stringify(fault)}`))
  const prefix = `${world.number}:${client.name}:`
  const backend = await Backend.start(scope, nodes[world.number % nodes.length] ?? '', prefix, world)
  const application = await Application.start(scope, faults, world, backend)
  const gateway = await Gateway.start(scope, faults, nodes)
  const url = await startWire(scope, faults, gateway.url)
  const hasStalled = watchStalls()
  scope.defer(hasStalled)
  const record = new Record()
  const report = (what: Report): void => {
    scope.note(JSON.stringify(what).replace(/ x+"/, '"'))
    record.add(what)
  }
  const act = await client.start(scope, report, application)

  const start = async (call: Call, mayBeRefused = true): Promise<void> => {
    if (client.lacks?.includes(call.kind)) return
    record.traces.set(call.id, {call, reports: [], mayBeRefused})
    scope.note(`CALL ${JSON.stringify({...call, values: call.values?.length})}`)
    await act({call: {...call, topic: prefix + call.topic, ...(call.match && {match: prefix + call.match})}})
  }

  /** Waits until all calls so far have what the backend has written up to now. */
  const arrive = (withinMs: number): Promise<string[]> => {
    const news = backend.news + 1
    return settle(withinMs, () => missing(record, backend, news))
  }

  const storm = async (): Promise<string[]> => {
    const hindrances = world.faults.filter((fault) => !isOutage(fault))
    for (const fault of hindrances) faults.begin(fault)
    backend.isChanging = true
    await Promise.all([
      ...world.plans.map(({atMs, ...call}) => sleep(atMs).then(() => start(call))),
      ...world.faults.filter(isOutage).map(async (outage) => {
        await sleep(outage.atMs)
        faults.begin(outage)
        await sleep(outage.forMs)
        faults.end(outage)
      }),
    ])
    backend.isChanging = false
    // Twice, for what is sent again.
    const late = await arrive(PROGRESS_MS + 2 * transferMs(world))
    for (const fault of hindrances) faults.end(fault)
    return late
  }

  const rest = async (): Promise<string[]> => {
    for (const trace of record.unfinished) trace.wasStopped = true
    await act('stop')
    const open = await settle(PROGRESS_MS, () => [
      ...record.unfinished.map((trace) => `${nameOf(trace)} does not stop`),
      ...[...gateway.open.keys()].map(({req}) => `${req.method} ${req.url} is still open`),
    ])
    if (open[0]) return open
    return settle(REST_MS, async () => {
      const count = record.reports.length
      await act('count')
      const counts = (): Report[] => record.reports.slice(count).filter(({leftovers}) => leftovers)
      const silence = await settle(PROGRESS_MS, () => (counts()[0] ? [] : ['the actor does not answer']))
      return [...silence, ...counts().flatMap(({leftovers = []}) => leftovers.map((each) => `${each} is left`))]
    })
  }

  await act({setup: {...world.options, url, application: application.url, patienceMs: PATIENCE_MS}})
  for (const call of world.first) await start(call)
  await until('the first request', () => gateway.nodeStatuses.size)
  started()
  let late = await arrive(WAIT_TIMEOUT_MS)
  if (!late[0]) late = await storm()
  if (!late[0]) {
    for (const call of world.last) await start(call, false)
    late = await arrive(PROGRESS_MS)
  }
  const left = late[0] ? [] : await rest()
  const {tokens, hasMisled} = application
  return Object.entries({
    safety: await judgeSafety(record, world, backend),
    progress: late,
    honesty: [
      ...judgeHonesty(record, world, {tokens, hasMisled, hasStalled: hasStalled(), nodeStatuses: gateway.nodeStatuses}),
    ],
    rest: left,
  }).flatMap(([rule, breaches]) => breaches.map((breach) => `${rule}: ${breach}`))
}
