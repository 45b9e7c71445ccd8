// What the application, its backend and other users do.
import type {StartPosition} from '../../src/index.js'
import {failTokenRoute} from './faults.js'
import {ListWatch} from './page/list.js'
import {Loop} from './page/loop.js'
import {Page} from './page/page.js'
import {MembersWatch, StatusWatch} from './page/presence.js'
import {publish} from './page/publish.js'
import {read} from './page/reader.js'
import type {Random} from './random.js'
import {
  BLOCKED,
  FORBIDDEN_PATTERN,
  FORBIDDEN_TOPIC,
  FORBIDDEN_USER,
  FRIENDS,
  inboxOf,
  LOBBY,
  OPEN_PATTERN,
  OPEN_TOPICS,
  ROOMS,
} from './topics.js'

const OPEN_TABS_MAX = 3

/** How long an action waits for the client to replace a rejected token. */
const RENEWAL_WAIT_MS = 3_000

export type Action = (page: Page, random: Random) => void

/** Every scenario has these. An action that is listed twice is twice as likely. */
export const BASIC_ACTIONS: readonly Action[] = [
  publishFromBackend,
  publishFromBackend,
  publishFromBackend,
  subscribe,
  unsubscribe,
]

/** Every scenario with shared tabs has these too. */
export const TAB_ACTIONS: readonly Action[] = [
  openOrCloseTab,
  navigateDuringRenewal,
  navigateDuringRenewal,
  navigateDuringRenewal,
]

/** Every scenario with `for await` loops has these too. */
export const LOOP_ACTIONS: readonly Action[] = [startLoop, startLoop, stallLoop]

/** Every scenario with publishes to several topics at once has these too. */
export const SHARING_ACTIONS: readonly Action[] = [publishToSeveralTopics, publishToSeveralTopics]

/** A scenario has some of these features, since a few that meet often find more than all at once. */
export const FEATURES: Readonly<Record<string, readonly Action[]>> = {
  history: [subscribeWithHistory, subscribeWithHistory, showLastValues],
  effects: [resubscribeAfterEachMessage],
  publishes: [publishFromPage, publishFromPage, publishSteadily],
  navigation: [navigate, navigateDuringRenewal],
  users: [changeUser],
  permissions: [enterRooms, publishToNewRoom, loseRoom, (page) => page.refreshToken()],
  rejections: [subscribeWithoutPermission, publishWithoutPermission],
  firewall: [runIntoFirewall],
  presence: [watchPresence, joinOrLeave, joinOrLeave],
  deletions: [deleteTopic],
  lists: [openOrReloadList, changeRow, changeRow],
}

/** Subscribes to some topics in one tick, as a page does when it loads. */
export function load(page: Page, random: Random): void {
  for (const name of [...OPEN_TOPICS, OPEN_PATTERN, LOBBY].slice(0, random.pick([0, 1, 2, 8]))) read(page, [name])
}

function publishFromBackend(page: Page, random: Random): void {
  const topic = random.pick(random.oneIn(6) ? ROOMS : OPEN_TOPICS)
  repeat(page, random.pick([1, 1, 3]), random.pick([0, 20]), () => page.world.publish(topic))
}

function subscribe(page: Page, random: Random): void {
  read(page, drawNames(random))
}

function unsubscribe({watchers}: Page, random: Random): void {
  if (watchers.size > 0) random.pick([...watchers]).stop()
}

function subscribeWithHistory(page: Page, random: Random): void {
  const {broker, clock} = page.world
  const from = random.pick<StartPosition>([
    'earliest',
    {last: random.between(1, 2)},
    {after: broker.log.cursor(random.between(0, broker.log.position))},
    {since: new Date(clock.date() - random.between(0, 3_000))},
  ])
  read(page, drawNames(random), from)
}

/** A worker starts, and jobs arrive faster than it handles them. */
function startLoop(page: Page, random: Random): void {
  const {broker} = page.world
  const topic = random.pick(['jobs', 'few', 'few', 'none'])
  const from = random.pick(['now', 'earliest', {after: broker.log.cursor(random.between(0, broker.log.position))}])
  new Loop(page, topic, from, random.fork())
  repeat(page, random.pick([1, 4]), random.pick([0, 100]), () => page.world.publish(topic))
}

/** A worker hangs in its first job, while more jobs arrive than its queue holds. Then other topics get messages. */
function stallLoop(page: Page, random: Random): void {
  const {clock, roundTripMsMax} = page.world
  const topic = random.pick(['jobs', 'jobs', 'chat', 'few'])
  const stallMs = random.pick([1_000, 20_000, 60_000])
  new Loop(page, topic, random.pick(['now', 'earliest']), random.fork(), stallMs)

  clock.after(random.between(0, 2 * roundTripMsMax), () => {
    repeat(page, random.pick([3, 8, 16]), random.pick([0, 20]), () => page.world.publish(topic))
    repeat(page, 2, 500, () => page.world.publish(random.pick(OPEN_TOPICS)))
  })
}

/** As the rows of a table do when they appear one after another, while their values change. */
function showLastValues(page: Page, random: Random): void {
  repeat(page, 4, random.pick([5, 150]), () => {
    const topic = random.pick(OPEN_TOPICS)
    read(page, [topic], {last: 1})
    page.world.clock.after(random.between(0, page.world.roundTripMsMax), () => page.world.publish(topic))
  })
}

/** A React effect that depends on the last message does this. */
function resubscribeAfterEachMessage(page: Page, random: Random): void {
  const topic = random.pick(OPEN_TOPICS)
  const runEffect = (rendersLeft: number): void => {
    const reader = read(page, [topic], 'now', () => {
      if (rendersLeft === 0) return
      page.world.journal.record('effect runs again')
      reader.stop()
      runEffect(rendersLeft - 1)
    })
  }
  runEffect(2)
  repeat(page, 3, random.pick([30, 300]), () => page.world.publish(topic))
}

function publishFromPage(page: Page, random: Random): void {
  const topic = random.pick(['chat', 'chat', 'jobs', 'none', 'room:1'])
  repeat(page, random.pick([1, 3]), random.pick([0, 40]), () => publish(page, topic))
}

/** The publishes share a request. The user may lack a permission for some, and the firewall may reject one. */
function publishToSeveralTopics(page: Page, random: Random): void {
  const {settings, journal} = page.world
  const topics = [...OPEN_TOPICS, ...ROOMS, FORBIDDEN_TOPIC]
  journal.record('publish to several topics')
  repeat(page, random.pick([1, 3]), random.pick([0, 40]), () => {
    for (let left = random.between(2, 5); left > 0; left--) publish(page, random.pick(topics))
  })

  if (!settings.hasFaults || !random.oneIn(5)) return
  page.world.recordFault('firewall')
  publish(page, 'chat', {text: BLOCKED})
}

/** As a page publishes its mouse position. Sometimes the client has no token meanwhile, and can't fetch one. */
function publishSteadily(page: Page, random: Random): void {
  const topic = random.pick(['none', 'none', 'chat'])
  const latest = random.oneIn(2)
  const hasOutage = page.world.settings.hasFaults && random.oneIn(3)
  if (hasOutage) {
    failTokenRoute(page.world, random)
    page.refreshToken()
  }
  repeat(page, hasOutage ? 60 : 10, random.pick([15, 60]), () => publish(page, topic, {latest}))
}

/** The user clicks through some views, often before the last one has loaded. */
function navigate(page: Page, random: Random): void {
  repeat(page, random.pick([1, 3]), random.between(0, page.world.roundTripMsMax), () => {
    showOnly(page, random.oneIn(2) ? drawNames(random) : [grantRoom(page, random)])
  })
}

/** A view needs a new token, and the user clicks again in the tab that fetches it. Random timing rarely hits that. */
function navigateDuringRenewal(page: Page, random: Random): void {
  const {clock, settings} = page.world
  const cancel = (): void => {
    for (const tab of page.tabs) tab.onRenewal = undefined
  }
  for (const tab of page.openTabs) {
    tab.onRenewal = () => {
      cancel()
      clock.after(settings.latencyMs, () => showOnly(tab, [grantRoom(tab, random)]))
    }
  }
  clock.after(RENEWAL_WAIT_MS, cancel)
  read(page, [grantRoom(page, random)])
}

/** Replaces all subscriptions in one tick. */
function showOnly(page: Page, names: readonly string[]): void {
  if (page.isClosed) return
  page.unsubscribeAll()
  read(page, names)
}

function openOrCloseTab(page: Page, random: Random): void {
  const {library, openTabs, tabs, world} = page
  if (openTabs.length < random.between(2, OPEN_TABS_MAX)) return load(new Page(world, library, tabs), random)

  world.journal.record(`tab closes (hub in a ${world.settings.hub})`)
  world.budget.allow('start')
  page.close()
}

/** Another user signs in, perhaps some time after the previous one has signed out. */
function changeUser(page: Page, random: Random): void {
  const {account, accounts, clock, settings} = page.world
  if (settings.token === 'constant' || !account.user) return

  const signIn = (): void => {
    const user = `user${accounts.length}`
    switchTo(page, random, user)
    const topics = [inboxOf(user), random.pick([inboxOf(account.user), ...OPEN_TOPICS.slice(0, 2)])]
    repeat(page, topics.length, random.between(0, 2 * page.world.roundTripMsMax), () => read(page, topics.splice(0, 1)))
  }
  if (random.oneIn(2)) publish(page, 'chat')
  if (random.oneIn(2)) return signIn()
  switchTo(page, random, '')
  clock.after(random.between(0, 1_000), signIn)
}

/** Follows docs/rights.md in every tab. The subscriptions that stay open continue as the next user's. */
function switchTo({tabs, world}: Page, random: Random, user: string): void {
  world.setUser(user)
  for (const tab of tabs) {
    // The publishes of a closed client continue.
    if (tab.isClosed && tab.isIdle) continue
    if (random.oneIn(2)) tab.unsubscribeAll()
    world.budget.allow('start')
    tab.refreshToken()
  }
}

/** The user is added to one room after another, and the page opens each at once. */
function enterRooms(page: Page, random: Random): void {
  repeat(page, random.pick([1, 2, 5]), random.pick([0, 40, 300]), () => read(page, [grantRoom(page, random)]))
}

function publishToNewRoom(page: Page, random: Random): void {
  publish(page, grantRoom(page, random))
}

function grantRoom({world}: Page, random: Random): string {
  const room = random.pick(ROOMS)
  world.journal.record('grant', room)
  world.account.grant(room)
  return room
}

function loseRoom({world}: Page, random: Random): void {
  const room = random.pick(ROOMS)
  world.journal.record('revoke', room)
  world.account.revoke(room)
}

/** The page may give up while its request is in flight. */
function subscribeWithoutPermission(page: Page, random: Random): void {
  const {clock, roundTripMsMax} = page.world
  const names = random.pick([[FORBIDDEN_TOPIC], [FORBIDDEN_PATTERN], [FORBIDDEN_TOPIC, 'chat'], [random.pick(ROOMS)]])
  const watch = random.oneIn(8) ? new StatusWatch(page, FORBIDDEN_USER) : read(page, names)
  if (random.oneIn(2)) clock.after(random.between(0, 3 * roundTripMsMax), () => watch.stop())
}

function publishWithoutPermission(page: Page, random: Random): void {
  repeat(page, random.oneIn(10) ? 40 : 1, 50, () => publish(page, FORBIDDEN_TOPIC))
}

function runIntoFirewall(page: Page, random: Random): void {
  if (!page.world.settings.hasFaults) return
  page.world.recordFault('firewall')
  if (random.oneIn(2)) read(page, [BLOCKED])
  else for (const text of ['text', BLOCKED, 'text']) publish(page, 'chat', {text})
}

function watchPresence(page: Page, random: Random): void {
  if (random.oneIn(3)) new StatusWatch(page, random.pick(FRIENDS))
  else new MembersWatch(page, random.pick([LOBBY, LOBBY, 'room:1']))
}

function joinOrLeave({world}: Page, random: Random): void {
  const topic = random.pick([LOBBY, LOBBY, 'room:1'])
  const user = random.pick(FRIENDS)
  world.journal.record('join or leave', `${topic} ${user}`)
  world.broker.toggleMember(topic, user)
}

function deleteTopic({world}: Page, random: Random): void {
  const topic = random.pick(['news:2', 'news:2', 'few'])
  world.journal.record('delete', topic)
  world.broker.delete(topic)
}

function openOrReloadList(page: Page, random: Random): void {
  const list = [...page.watchers].find((watcher) => watcher instanceof ListWatch)
  if (list && !random.oneIn(4)) list.reload()
  else new ListWatch(page)
}

function changeRow({world}: Page, random: Random): void {
  world.database.commit(random.pick(['a', 'b']), random.pick(['update', 'update', 'update', 'removal', 'bulk update']))
}

function drawNames(random: Random): string[] {
  const draw = (): string => random.pick([...OPEN_TOPICS, OPEN_PATTERN])
  return random.oneIn(5) ? [...new Set([draw(), draw()])] : [draw()]
}

/** Acts now, and then at intervals until the client is closed. */
function repeat(page: Page, times: number, intervalMs: number, act: () => void): void {
  if (page.isClosed) return
  act()
  if (times > 1) page.world.clock.after(intervalMs, () => repeat(page, times - 1, intervalMs, act))
}
