import {BASIC_ACTIONS, FEATURES, load} from './actions.js'
import {FAULTS} from './faults.js'
import {BROKER_URL, Page, type Library} from './page/page.js'
import {publish} from './page/publish.js'
import {Random} from './random.js'
import {drawSettings} from './settings.js'
import {OPEN_TOPICS} from './topics.js'
import {World} from './world/world.js'

/** Once the faults are over, what the application has waited for longest must complete within this time. */
const RECOVERY_MS_MAX = 120_000

/** On top of that. Bisecting for a firewall takes many requests, and with two connections they run one at a time. */
const RECOVERY_ROUND_TRIPS_MAX = 100

/** By then, an action that repeats itself has ended. */
const ACTION_MS_MAX = 5_000

/** An idle client may still finish discovering the nodes, which takes one request timeout at most. */
const IDLE_AFTER_MS = 10_000

const LOCATIONS = {
  server: undefined,
  'same-origin page': {origin: BROKER_URL},
  'cross-origin page': {origin: 'https://application.invalid'},
}

/** Runs a build of the client through the scenario of a seed. Runs must not overlap, since they replace globals. */
export async function run(library: Library, seed: number): Promise<World> {
  const random = new Random(seed)
  const world = new World(drawSettings(random), random.fork())
  const restoreGlobals = replaceGlobals(world)
  try {
    const page = new Page(world, library)
    await act(page, random)
    if (world.settings.ending !== 'close early') await recover(page)
    await end(page)
    return world
  } finally {
    restoreGlobals()
  }
}

/** Each step has its own generator, so that every build of the client meets the same steps. */
async function act(page: Page, random: Random): Promise<void> {
  const {world} = page
  const features = Object.values(FEATURES).filter(() => random.oneIn(3))
  const actions = [...BASIC_ACTIONS, ...features.flat()]
  const faults = FAULTS.filter(() => random.oneIn(6))

  if (faults.length > 0 && random.oneIn(3)) random.pick(faults)(world, random.fork())
  load(page, random.fork())

  for (let steps = random.pick([5, 15, 30, 45]); steps > 0; steps--) {
    // Without a pause, two steps are in the same tick.
    const pauseMs = random.between(0, random.pick([0, 30, 200, 1_500, world.roundTripMsMax]))
    if (pauseMs > 0) await world.clock.advance(pauseMs)

    if (faults.length > 0 && random.oneIn(12)) random.pick(faults)(world, random.fork())
    else random.pick(actions)(page, random.fork())
  }
}

/** Checks invariant 5: what is pending completes, and new messages get through in both directions. */
async function recover(page: Page): Promise<void> {
  const {world} = page
  await world.clock.advance(Math.max(ACTION_MS_MAX, (world.faultsEndAt ?? 0) - world.clock.now()))
  await complete(page)

  for (const topic of OPEN_TOPICS) world.publish(topic)
  publish(page, 'chat')
  await complete(page)
}

/** Checks invariant 6: a closed or idle client leaves nothing behind, once its publishes have ended. */
async function end(page: Page): Promise<void> {
  const {clock, journal, network, settings} = page.world
  if (settings.ending === 'unsubscribe') {
    for (const watcher of page.watchers) watcher.stop()
    await clock.advance(IDLE_AFTER_MS)
  } else {
    page.close()
    await clock.advance(0)
  }
  await complete(page)

  const timers = [...page.clock.timers].map(({ms}) => `${Math.round(ms)} ms`)
  if (timers.length > 0 || network.open.size > 0) {
    journal.violate('6: a timer or a connection remains', `timers [${timers}], ${network.open.size} connections`)
  }
}

async function complete(page: Page): Promise<void> {
  const {clock, journal, roundTripMsMax} = page.world
  const deadlines = new Map<string, number>()
  for (let pending = page.pending(); pending; pending = page.pending()) {
    const deadline = deadlines.get(pending) ?? clock.now() + RECOVERY_MS_MAX + RECOVERY_ROUND_TRIPS_MAX * roundTripMsMax
    deadlines.set(pending, deadline)
    if (clock.now() >= deadline) return journal.violate('5: something never completes', pending)
    await clock.advance(2_000)
  }
}

/** Gives the client a page's origin and a console. Returns a function that undoes this. */
function replaceGlobals({journal, settings}: World): () => void {
  const {console, location} = globalThis
  const {stackTraceLimit} = Error
  Object.assign(globalThis, {
    location: LOCATIONS[settings.runtime],
    console: {
      warn: (text: string) => journal.record('warning', text),
      error: (error: unknown) => journal.violate('the client reports an uncaught error', `${error}`),
    },
  })
  // Every abort creates an error, and capturing their stacks is slow.
  Error.stackTraceLimit = 0

  return () => {
    Object.assign(globalThis, {console, location})
    Error.stackTraceLimit = stackTraceLimit
  }
}
