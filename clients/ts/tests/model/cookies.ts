// A site that authenticates with a session cookie. Users take turns in one browser, and leave tabs open.
import type {Client, ReplError} from '../../src/index.js'
import {NETWORK_FAULTS} from './faults.js'
import type {Library} from './library.js'
import type {Random} from './random.js'
import {inboxOf} from './topics.js'
import {BROKER_URL} from './world/network.js'
import type {World} from './world/world.js'

/** By then, a tab has recovered from every fault. */
const SETTLE_MS = 60_000

/** A tab that a user has opened. It learns of no sign-out, unless that happens in this tab. */
interface Tab {
  readonly user: string
  readonly client: Client
  readonly inbox: string[]
}

/** Checks invariant 10 for clients without tokens. */
export async function useCookies(world: World, library: Library, random: Random): Promise<void> {
  const {broker, clock, journal, settings} = world
  world.network.sendsCookie = true
  const isNamed = random.oneIn(2)
  let active = openTab(world, library, isNamed)
  const tabs = [active]

  for (let steps = 12; steps > 0; steps--) {
    await clock.advance(random.between(0, random.pick([0, 200, 3_000])))
    if (settings.hasFaults && random.oneIn(4)) random.pick(NETWORK_FAULTS)(world, random.fork())
    for (const {user} of world.accounts) world.publish(inboxOf(user))
    if (random.oneIn(2)) publish(world, active)
    if (random.oneIn(2)) continue

    // The user closes the tab that publishes, leaves another open, and perhaps signs out.
    const isSignOut = random.oneIn(2)
    active.client.close()
    tabs.push(openTab(world, library, isNamed))
    if (isSignOut) {
      await clock.advance(random.between(0, 2 * world.roundTripMsMax))
      world.setUser(`user${world.accounts.length}`)
    }
    active = openTab(world, library, isNamed)
    tabs.push(active)
  }

  await clock.advance(SETTLE_MS)
  const {id} = broker.publish(inboxOf(active.user), {value: 'last'})
  await clock.advance(SETTLE_MS)
  if (!active.inbox.includes(id)) journal.violate('5: something never completes', `${active.user} lacks ${id}`)
  for (const {client} of tabs) client.close()
  await clock.advance(SETTLE_MS)
}

function openTab(world: World, library: Library, isNamed: boolean): Tab {
  const {account, browser, budget, journal, settings} = world
  const {user} = account
  journal.record(isNamed ? 'cookie tab (named)' : 'cookie tab', user)
  budget.allow('start')
  budget.streams++

  const client = library.createSharedClient({
    url: BROKER_URL,
    credentials: settings.runtime === 'cross-origin page' ? 'include' : undefined,
    worker: settings.hub === 'worker' && ((name: string) => browser.connectToWorker(library, name)),
    ...(isNamed && {name: `tabs of ${user}`}),
  })
  client.onState(() => {})

  // A tab that outlives its user's session reconnects with the next cookie, like any request of that tab.
  const inbox: string[] = []
  client.subscribe({match: inboxOf('*')}, ({id, topic}) => {
    inbox.push(id)
    const isForeign = world.account === account && topic !== inboxOf(user)
    if (isForeign) journal.violate("10: a tab gets the previous user's message", `${user} ${topic}`)
  })
  return {user, client, inbox}
}

function publish({budget, journal}: World, {client, user}: Tab): void {
  budget.allow('backoff')
  client.publish('chat', {author: user}).catch(({code}: ReplError) => journal.record(`publish fails (${code})`, user))
}
