import {BASIC_ACTIONS, FEATURES, load, LOOP_ACTIONS, SHARING_ACTIONS, TAB_ACTIONS, type Action} from './actions.js'
import {useCookies} from './cookies.js'
import {FAULTS} from './faults.js'
import type {Library} from './library.js'
import {Page} from './page/page.js'
import {publish} from './page/publish.js'
import {Random} from './random.js'
import {drawSettings} from './settings.js'
import {OPEN_TOPICS} from './topics.js'
import {replaceGlobals} from './world/globals.js'
import {World} from './world/world.js'

/** Once the faults are over, what the application has waited for longest must complete within this time. */
const RECOVERY_MS_MAX = 120_000

/** On top of that. Bisecting for a firewall takes many requests, and with two connections they run one at a time. */
const RECOVERY_ROUND_TRIPS_MAX = 100

/** By then, an action that repeats itself has ended. */
const ACTION_MS_MAX = 5_000

/** An idle client may still finish discovering the nodes, which takes one request timeout at most. */
const IDLE_AFTER_MS = 10_000

/** Runs a build of the client through the scenario of a seed. Runs must not overlap, since they replace globals. */
export async function run(library: Library, seed: number): Promise<World> {
  const random = new Random(seed)
  const settings = drawSettings(random)
  // The seed itself selects these, so that the seeds of known bugs, which are odd, keep their scenarios.
  const hasCookies = seed % 10 === 0 && settings.runtime !== 'server'
  const loopActions = seed % 4 === 0 ? LOOP_ACTIONS : []
  const sharingActions = seed % 8 === 2 ? SHARING_ACTIONS : []

  const world = new World(hasCookies ? {...settings, connections: Infinity} : settings, random.fork())
  const restoreGlobals = replaceGlobals(world)
  try {
    if (hasCookies) {
      await useCookies(world, library, random)
      return world
    }

    const page = new Page(world, library)
    await act(page, random, [...loopActions, ...sharingActions])
    if (world.settings.ending !== 'close early') await recover(page)
    await end(page)
    return world
  } finally {
    restoreGlobals()
  }
}

/** Each step has its own generator, so that every build of the client meets the same steps. */
async function act(page: Page, random: Random, moreActions: readonly Action[]): Promise<void> {
  const {library, tabs, world} = page
  const hasTabs = world.settings.hub !== 'none'
  const features = Object.values(FEATURES).filter(() => random.oneIn(3))
  const actions = [...BASIC_ACTIONS, ...features.flat(), ...(hasTabs ? TAB_ACTIONS : []), ...moreActions]
  const faults = world.settings.hasFaults ? FAULTS.filter(() => random.oneIn(4)) : []

  if (faults.length > 0 && random.oneIn(3)) random.pick(faults)(world, random.fork())
  load(page, random.fork())
  if (hasTabs) load(new Page(world, library, tabs), random.fork())

  for (let steps = random.pick([5, 5, 10, 15, 20, 45]); steps > 0; steps--) {
    // Without a pause, two steps are in the same tick.
    const pauseMs = random.between(0, random.pick([0, 30, 200, 1_500, world.roundTripMsMax]))
    if (pauseMs > 0) await world.clock.advance(pauseMs)

    if (faults.length > 0 && random.oneIn(12)) random.pick(faults)(world, random.fork())
    else random.pick(actions)(random.pick(page.openTabs), random.fork())
  }
}

/** Checks invariant 5: what is pending completes, and new messages get through in both directions. */
async function recover(page: Page): Promise<void> {
  const {world} = page
  await world.clock.advance(Math.max(ACTION_MS_MAX, (world.faultsEndAt ?? 0) - world.clock.now()))
  await complete(page)

  for (const topic of OPEN_TOPICS) world.publish(topic)
  for (const tab of page.openTabs) publish(tab, 'chat')
  await complete(page)
}

/** Checks invariant 6: a closed or idle client leaves nothing behind, once its publishes have ended. */
async function end(page: Page): Promise<void> {
  const {browser, clock, deviceClock, journal, network, settings} = page.world
  for (const tab of page.openTabs) {
    if (settings.ending === 'unsubscribe') tab.unsubscribeAll()
    else tab.close()
  }
  // A hub outlives the client that has started it, and becomes idle.
  await clock.advance(settings.ending === 'unsubscribe' || settings.hub !== 'none' ? IDLE_AFTER_MS : 0)
  await complete(page)

  const timers = [...deviceClock.timers].map(({ms}) => `${Math.round(ms)} ms`)
  if (timers.length > 0 || network.open.size > 0 || browser.locks.held > 0) {
    const detail = `timers [${timers}], ${network.open.size} connections, ${browser.locks.held} locks`
    journal.violate('6: a timer or a connection remains', detail)
  }
}

async function complete(page: Page): Promise<void> {
  const {clock, journal, roundTripMsMax} = page.world
  const deadlines = new Map<string, number>()
  const findPending = (): string | undefined => page.tabs.map((tab) => tab.pending()).find(Boolean)
  for (let pending = findPending(); pending; pending = findPending()) {
    const deadline = deadlines.get(pending) ?? clock.now() + RECOVERY_MS_MAX + RECOVERY_ROUND_TRIPS_MAX * roundTripMsMax
    deadlines.set(pending, deadline)
    if (clock.now() >= deadline) return journal.violate('5: something never completes', pending)
    await clock.advance(2_000)
  }
}
