// What goes wrong around the client. Every fault ends by itself.
import type {Random} from './random.js'
import type {World} from './world/world.js'

export type Fault = (world: World, random: Random) => void

/** The faults that delay requests, and fail none. */
export const NETWORK_FAULTS: readonly Fault[] = [cut, silence, loseLeader, moveStreams]

export const FAULTS: readonly Fault[] = [
  ...NETWORK_FAULTS,
  restore,
  failGateway,
  limitStreams,
  limitPublishes,
  failTokenRoute,
  failDatabase,
]

function cut(world: World): void {
  world.recordFault('cut')
  world.network.cut()
}

function silence(world: World, random: Random): void {
  const durationMs = random.between(0, 5_000)
  world.recordFault('silence', durationMs)
  world.network.silence(durationMs)
}

function loseLeader(world: World, random: Random): void {
  const durationMs = random.between(100, 5_000)
  world.recordFault('no leader', durationMs)
  world.broker.unavailableUntil = world.clock.now() + durationMs
}

function moveStreams(world: World): void {
  world.recordFault('move')
  for (const stream of world.broker.streams) stream.move()
}

function restore(world: World, random: Random): void {
  const {broker, clock} = world
  const durationMs = random.between(2_000, 5_000)
  const position = random.between(0, broker.log.position)
  world.recordFault('restore', durationMs, `to position ${position}`)
  broker.restore(position)
  broker.unavailableUntil = clock.now() + durationMs
}

function failGateway(world: World, random: Random): void {
  const durationMs = random.between(100, 8_000)
  const status = random.pick([200, 401, 403, 404, 502])
  world.recordFault('gateway error', durationMs, `with ${status}`)
  world.proxy.inject({name: 'gateway error', path: '/', status, durationMs})
}

function limitStreams(world: World, random: Random): void {
  limitRate(world, random, '/sse', random.pick([2_000, 10_000, 40_000]))
}

function limitPublishes(world: World, random: Random): void {
  limitRate(world, random, random.pick(['/topics', '/topics', '/']), random.between(1_000, 8_000))
}

/** nginx answers with 503 by default. Other users take most of the requests that the limit admits, or all. */
function limitRate(world: World, random: Random, path: string, durationMs: number): void {
  const status = random.pick([429, 503])
  const passing = random.pick([0, 0.2])
  const headers = random.oneIn(3) ? {'retry-after': '1'} : {}
  world.recordFault(`rate limit on ${path}`, durationMs, `with ${status}, passing ${passing}`)
  world.proxy.inject({name: 'rate limit', path, status, durationMs, passing, headers})
}

export function failTokenRoute(world: World, random: Random): void {
  const durationMs = random.between(100, 8_000)
  world.budget.forfeitTokens()
  world.recordFault('token route fails', durationMs)
  world.tokenRoute.inject(
    random.pick(['throws', 'hangs', 'returns an error page', 'returns an expired token']),
    durationMs,
  )
}

function failDatabase(world: World, random: Random): void {
  const durationMs = random.between(100, 5_000)
  world.recordFault('database fails', durationMs)
  world.database.unavailableUntil = world.clock.now() + durationMs
}
