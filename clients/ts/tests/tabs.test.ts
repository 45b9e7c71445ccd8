import {readdirSync, readFileSync} from 'node:fs'

import type {Browser, Page} from 'playwright-core'
import {describe, expect, onTestFinished, test} from 'vitest'

import {createClient, getTopic, type ConnectionState, type Message, type TokenRequest} from '../src/index.js'
import {VERSION} from '../src/shared/version.js'
import {Chromium, noBrowser} from './support/chromium.js'
import {Balancer, currentTest, startNode, until} from './support/cluster.js'
import {respond, message, open, ready, MockServer} from './support/mock-server.js'
import {sign, startNodeWithAuth, writer} from './support/tokens.js'

const DIST = new URL('../dist/', import.meta.url).pathname

/** The built package as files of a web server. */
function distFiles(): Record<string, string> {
  const names = readdirSync(DIST, {recursive: true, encoding: 'utf8'}).filter((name) => name.endsWith('.js'))
  return Object.fromEntries(names.map((name) => [`/dist/${name}`, readFileSync(DIST + name, 'utf8')]))
}

/** Globals of a tab. */
declare global {
  var seen: {messages: Message[]; gaps: unknown[]}
  var state: ConnectionState
  /** Whether the page's scripts are not told when it is frozen. */
  var isSilent: boolean
}

const PAGE = `<!doctype html><script type="module">
  import {latest, refreshToken} from '/dist/index.js'
  import {createSharedClient} from '/dist/shared/index.js'
  addEventListener('freeze', (event) => globalThis.isSilent && event.stopImmediatePropagation(), {capture: true})
  globalThis.start = (options, topics) => {
    globalThis.seen = {messages: [], gaps: []}
    globalThis.client = createSharedClient(options)
    client.onState((state) => (globalThis.state = state))
    const record = (message) => seen.messages.push(message)
    globalThis.subscription = client.subscribe(topics, record, {onGap: (gap) => seen.gaps.push(gap)})
    return subscription.ready
  }
  Object.assign(globalThis, {latest, refreshToken})
  globalThis.isLoaded = true
</script>`

async function openTab(chromium: Chromium, options: object, topics: string[], path = '/page'): Promise<Page> {
  const page = await chromium.open(path)
  await page.waitForFunction('globalThis.isLoaded')
  await page.evaluate(`start(${JSON.stringify(options)}, ${JSON.stringify(topics)})`)
  return page
}

const ids = (page: Page): Promise<string[]> => page.evaluate(() => globalThis.seen.messages.map(({id}) => id))

async function waitFor(pages: readonly Page[], id: string): Promise<void> {
  const has = (id: string): boolean => globalThis.seen.messages.some((message) => message.id === id)
  await Promise.all(pages.map((page) => page.waitForFunction(has, id)))
}

/** Inspects the shared worker: counts its ports to tabs, after a garbage collection. */
async function portCounter(page: Page): Promise<() => Promise<number>> {
  const devTools = await (page.context().browser() as Browser).newBrowserCDPSession()
  const {targetInfos} = await devTools.send('Target.getTargets', {filter: [{type: 'shared_worker'}]})
  const {sessionId} = await devTools.send('Target.attachToTarget', {targetId: targetInfos[0]?.targetId ?? ''})
  let lastId = 0
  const call = (method: string, params: object): Promise<Record<string, Record<string, string>>> =>
    new Promise((resolve) => {
      const id = ++lastId
      devTools.on('Target.receivedMessageFromTarget', ({message}) => {
        const response = JSON.parse(message)
        if (response.id === id) resolve(response.result)
      })
      void devTools.send('Target.sendMessageToTarget', {sessionId, message: JSON.stringify({id, method, params})})
    })
  return async () => {
    // Objects that were found are kept until their group is released.
    const objectGroup = 'found'
    const {result} = await call('Runtime.evaluate', {expression: 'MessagePort.prototype', objectGroup})
    const {objects} = await call('Runtime.queryObjects', {prototypeObjectId: result?.['objectId'], objectGroup})
    await call('Runtime.releaseObjectGroup', {objectGroup})
    return Number(/^Array\((\d+)\)$/.exec(objects?.['description'] ?? '')?.[1])
  }
}

const MODES = {
  'a shared worker': {},
  'one of them': {worker: false},
}

describe.skipIf(noBrowser).each(Object.entries(MODES))('four tabs that share a stream through %s', (_, mode) => {
  test('share the latest values, and drop a topic that is deleted while their stream moves', async () => {
    const node = await startNode('--auto-create')
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    for (const topic of ['a', 'b']) for (const value of [1, 2]) await node.publish(topic, {value})
    const tabs: Page[] = []
    for (let n = 0; n < 3; n++) {
      const tab = await openTab(chromium, {url: node.url, ...mode}, [])
      await tab.evaluate(`globalThis.shown = []
        client.subscribe({match: '*'}, ({topic, value}) => shown.push(topic + value), {
          latest,
          onDeleted: (topic) => shown.push('-' + topic),
        }).ready`)
      tabs.push(tab)
    }
    await until('one stream', async () => (await node.get('/streams')).streams.length === 1)

    await tabs.shift()?.close()
    await node.delete('a')
    await node.publish('b', {value: 3})
    for (const tab of tabs) {
      await tab.waitForFunction('shown.length === 4')
      expect(await tab.evaluate('shown.sort()')).toEqual(['-a', 'a2', 'b2', 'b3'])
    }
  })

  test('have one stream, and survive closing any of them', async () => {
    const node = await startNode('--auto-create', '--max-messages', '1000000')
    const balancer = await Balancer.start(currentTest(), [node])
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    const writer = createClient({url: node.url})
    onTestFinished(() => writer.close())
    const options = {url: balancer.url, ...mode}
    const topics = [['a'], ['a', 'b'], ['b', 'c'], ['a', 'd']]
    const tabs: Page[] = []
    for (const wanted of topics) tabs.push(await openTab(chromium, options, wanted))
    const streams = async (): Promise<number> => {
      const metrics = await (await fetch(`${node.url}/metrics`)).text()
      return Number(/^repl_http_streams (\d+)/m.exec(metrics)?.[1])
    }
    await until('one stream', async () => (await streams()) === 1)

    let isDone = false
    const stored: {id: string; topic: string}[] = []
    const publishing = (async () => {
      for (let n = 0; !isDone; n++) {
        const topic = 'abcd'[n % 4] as string
        stored.push({id: (await writer.publish(topic, n)).id, topic})
      }
    })()
    const expectExact = async (page: Page, wanted: readonly string[]): Promise<void> => {
      const seen = await ids(page)
      // A page may get a message before its publisher knows that it is stored.
      await until('all to be known', () => stored.some(({id}) => id === seen.at(-1)))
      const mine = stored.filter(({topic}) => wanted.includes(topic)).map(({id}) => id)
      const start = mine.indexOf(seen[0] ?? '')
      expect(start).toBeGreaterThanOrEqual(0)
      // Messages stored meanwhile may not have arrived yet.
      expect(seen).toEqual(mine.slice(start, start + seen.length))
      expect(await page.evaluate(() => globalThis.seen.gaps)).toEqual([])
    }
    // First the tab that owns the stream if there is no worker, then the third, then the second: one remains.
    const alive = [0, 1, 2, 3]
    for (const closing of [0, 2, 1]) {
      const count = stored.length
      await until('more messages', () => stored.length > count + 8)
      await tabs[closing]?.close()
      alive.splice(alive.indexOf(closing), 1)
      const after = stored.length
      await until('more messages', () => stored.length > after + 8)
      const last = (wanted: readonly string[]): string =>
        stored.filter(({topic}) => wanted.includes(topic)).at(-1)?.id ?? ''
      for (const n of alive) {
        await waitFor([tabs[n] as Page], last(topics[n] as string[]))
        await expectExact(tabs[n] as Page, topics[n] as string[])
      }
      await until('one stream', async () => (await streams()) === 1)
    }
    isDone = true
    await publishing
  })

  test('get what is published between their call of subscribe and its arrival at the stream', async () => {
    const {url} = await startNode('--auto-create')
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    const first = await openTab(chromium, {url, ...mode}, ['a'])
    const second = await chromium.open('/page')
    // A tab contacts the hub only once it has its token.
    await second.exposeFunction('token', async () => {
      await waitFor([first], (await createClient({url}).publish('a', 1, {key: 'once'})).id)
      return ''
    })
    await second.waitForFunction('globalThis.isLoaded')
    await second.evaluate('Date.now = ((now) => () => now() + 3_600_000)(Date.now)')
    await second.evaluate(`start({...${JSON.stringify({url, ...mode})}, token}, ['a'])`)
    expect(await ids(second)).toEqual(await ids(first))
  })

  test("wait out a router's 404, also when the tab that owns the stream goes meanwhile", async () => {
    const server = await MockServer.start()
    let isDeploying = false
    server.onStream = ({response}) => {
      for (const [name, value] of Object.entries(CORS)) response.setHeader(name, value)
      if (isDeploying) return respond(response, 404, {})
      open(response)
      response.write(ready(0))
    }
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    const [one, other] = [await chromium.open('/page'), await chromium.open('/page')]
    for (const page of [one, other]) {
      await page.waitForFunction('globalThis.isLoaded')
      await page.evaluate(`start(${JSON.stringify({url: server.url, backoffMaxMs: 200, ...mode})}, ['news'])`)
      await page.waitForFunction("globalThis.state?.kind === 'live'")
    }
    isDeploying = true
    for (const {response} of server.streams) response.destroy()
    await other.waitForFunction('globalThis.state.error?.status === 404')
    await one.close()
    const before = server.streams.length
    await until('further attempts', () => server.streams.length > before + 3)
    isDeploying = false
    await other.waitForFunction("globalThis.state.kind === 'live'")
  })

  test('share the state and a renewed token, but not errors', async () => {
    const server = await MockServer.start()
    server.onStream = ({request, response, url}) => {
      if (request.method === 'OPTIONS') return void response.writeHead(204, CORS).end()
      for (const [name, value] of Object.entries(CORS)) response.setHeader(name, value)
      if (request.headers.authorization !== 'Bearer right')
        return respond(response, 401, {code: 'unauthorized', detail: 'No.'})
      if (url.searchParams.getAll('topic').includes('secret'))
        return respond(response, 403, {code: 'forbidden', detail: 'No.'})
      open(response)
      // `ready` is the event that says the stream is up to date.
      response.write(ready(0) + message(1))
    }
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    const [one, other] = [await chromium.open('/page'), await chromium.open('/page')]
    for (const page of [one, other]) {
      await page.waitForFunction('globalThis.isLoaded')
      const options = `{url: ${JSON.stringify(server.url)}, ...${JSON.stringify(mode)}, token: (reason) => reason === 'refused' ? 'right' : 'wrong'}`
      await page.evaluate(`start(${options}, ['news'])`)
      await page.waitForFunction("globalThis.state?.kind === 'live'")
    }
    const refusal = await one.evaluate(
      `client.subscribe('secret').ready.catch(({name, code, status}) => ({name, code, status}))`,
    )
    expect(refusal).toEqual({name: 'RefusedError', code: 'forbidden', status: 403})
    await one.close()
    await other.waitForFunction("globalThis.state?.kind === 'live'")
  })
})

describe.skipIf(noBrowser).each(Object.entries(MODES))('users of tabs that share through %s', (_, mode) => {
  /** Tabs with tokens of these users. Each subscribes to what its token allows. */
  async function openAs(...users: string[]) {
    const node = await startNodeWithAuth()
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    const tabs = []
    for (const user of users) {
      const tab = {page: await chromium.open('/page'), user, rights: ['private:{sub}']}
      await tab.page.exposeFunction('token', () => sign({subscribe: tab.rights}, {sub: tab.user || `${Math.random()}`}))
      await tab.page.waitForFunction('globalThis.isLoaded')
      await tab.page.evaluate(`start({...${JSON.stringify({url: node.url, ...mode})}, token}, {match: 'private:*'})`)
      tabs.push(tab)
    }
    const backend = writer(node)
    const publish = async (...names: string[]): Promise<void> => {
      for (const name of names) await backend.publish(`private:${name}`, name)
    }
    return {tabs: tabs as [Tab, Tab], publish}
  }

  type Tab = {page: Page; user: string; rights: string[]}

  async function expectValues({page}: Tab, ...values: string[]): Promise<void> {
    await page.waitForFunction((count) => seen.messages.length >= count, values.length)
    expect(await page.evaluate(() => seen.messages.map(({value}) => value))).toEqual(values)
  }

  test("never get each other's messages, also when one tab changes its user", async () => {
    const {tabs, publish} = await openAs('ada', 'ada', 'carl')
    tabs[0].user = 'bob'
    await tabs[0].page.evaluate('refreshToken(client)')
    await publish('ada', 'bob', 'carl', 'ada', 'bob', 'carl')
    for (const tab of tabs) await expectValues(tab, tab.user, tab.user)
  })

  test('get a new right in all tabs when one refreshes its token', async () => {
    const {tabs, publish} = await openAs('ada', 'ada')
    for (const {rights} of tabs) rights.push('private:team')
    await tabs[1].page.evaluate('refreshToken(client)')
    await publish('team')
    for (const tab of tabs) await expectValues(tab, 'team')
  })

  test('are refused in the end, even if each token names a new user', async () => {
    const {page} = (await openAs('')).tabs[0]
    expect(await page.evaluate("client.subscribe('secret').ready.catch(({status}) => status)")).toBe(403)
  })

  test('hold no lock without a subscription, and are followed by the next user', async () => {
    const {tabs, publish} = await openAs('ada')
    const [tab] = tabs
    await tab.page.evaluate('subscription.unsubscribe()')
    await until('no lock', () => tab.page.evaluate(async () => (await navigator.locks.query()).held?.length === 0))
    expect(await tab.page.evaluate('client.state')).toEqual({kind: 'idle'})
    tab.user = 'bob'
    await tab.page.evaluate("client.subscribe({match: 'private:*'}, (message) => seen.messages.push(message)).ready")
    await publish('ada', 'bob')
    await expectValues(tab, 'bob')
  })
})

describe.skipIf(noBrowser)('a tab gets everything', () => {
  /** Two tabs that share a stream. The first has it, if there is no worker. `publish` resolves once a tab has the message. */
  async function openTwo(mode: object): Promise<{tabs: [Page, Page]; publish: (tab: Page) => Promise<void>}> {
    const node = await startNode('--auto-create')
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    const options = {url: node.url, ...mode}
    const tabs: [Page, Page] = [await openTab(chromium, options, ['a']), await openTab(chromium, options, ['a'])]
    const writer = createClient({url: node.url})
    onTestFinished(() => writer.close())
    const stored: string[] = []
    const publish = async (tab: Page): Promise<void> => {
      const {id} = await writer.publish('a', stored.length)
      stored.push(id)
      await waitFor([tab], id)
      expect(await ids(tab)).toEqual(stored)
    }
    for (const tab of tabs) await publish(tab)
    return {tabs, publish}
  }

  test.each([
    ['is frozen', false],
    ['is frozen without notice', true],
  ])('when the tab that owns the stream %s, and the frozen tab catches up on resuming', async (_, isSilent) => {
    const {tabs, publish} = await openTwo({worker: false})
    const devTools = await tabs[0].context().newCDPSession(tabs[0])
    // Playwright emulates focus for every page, and a focused page is never frozen.
    await devTools.send('Emulation.setFocusEmulationEnabled', {enabled: false})
    await tabs[0].evaluate((isSilent) => void (globalThis.isSilent = isSilent), isSilent)
    await devTools.send('Page.setWebLifecycleState', {state: 'frozen'})
    await publish(tabs[1])
    await devTools.send('Page.setWebLifecycleState', {state: 'active'})
    await publish(tabs[0])
  })

  test('when the tab that owns the stream closes its client', async () => {
    const {tabs, publish} = await openTwo({worker: false})
    await tabs[0].evaluate('client.close()')
    await publish(tabs[1])
  })

  test('when the worker ends', async () => {
    const {tabs, publish} = await openTwo({})
    const devTools = await (tabs[0].context().browser() as Browser).newBrowserCDPSession()
    const {targetInfos} = await devTools.send('Target.getTargets', {filter: [{type: 'shared_worker'}]})
    for (const {targetId} of targetInfos) await devTools.send('Target.closeTarget', {targetId})
    expect(targetInfos.length).toBe(1)
    for (const tab of tabs) await publish(tab)
  })

  test.each([
    ['closed', (tab: Page) => tab.close()],
    ['left', (tab: Page) => tab.goto('about:blank')],
  ])('and the worker forgets one that was %s', async (_, end) => {
    const {tabs, publish} = await openTwo({})
    const ports = await portCounter(tabs[0])
    expect(await ports()).toBe(2)
    await end(tabs[0])
    await until('its port to be gone', async () => (await ports()) === 1)
    await publish(tabs[1])
  })

  test.each(Object.entries(MODES))('when it is back from the back/forward cache, through %s', async (_, mode) => {
    const {tabs, publish} = await openTwo(mode)
    const [cached, other] = tabs
    await cached.evaluate(`dispatchEvent(new PageTransitionEvent('pagehide', {persisted: true}))`)
    await publish(other)
    await cached.evaluate(`dispatchEvent(new PageTransitionEvent('pageshow', {persisted: true}))`)
    await publish(cached)
  })
})

const CORS = {
  'Access-Control-Allow-Origin': '*',
  'Access-Control-Allow-Headers': '*, Authorization',
  'Access-Control-Allow-Methods': '*',
}

test.skipIf(noBrowser).each([
  ['is not there', undefined],
  ['does not start', 'throw new Error("no")'],
])('a page whose worker %s shares its stream between tabs', async (_, script) => {
  const node = await startNode('--auto-create')
  const {'/dist/shared/worker.js': worker, ...files} = distFiles()
  expect(worker).toBeDefined()
  const chromium = await Chromium.start({
    '/page': PAGE,
    ...files,
    ...(script ? {'/dist/shared/worker.js': script} : {}),
  })
  const tabs = [await openTab(chromium, {url: node.url}, ['a']), await openTab(chromium, {url: node.url}, ['a'])]
  const writer = createClient({url: node.url})
  onTestFinished(() => writer.close())
  await waitFor(tabs, (await writer.publish('a', 1)).id)
  await until('one stream', async () => (await getTopic(writer, 'a'))?.subscribers === 1)
})

test.skipIf(noBrowser)('tabs whose user is unknown share a stream only if they have a name', async () => {
  const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
  const node = await startNode('--auto-create', '--cors-origin', chromium.url)
  const writer = createClient({url: node.url})
  const examples = [
    {options: {credentials: 'include'}, streams: 2},
    {options: {token: 'opaque'}, streams: 2},
    {options: {credentials: 'include', name: 'tabs of ada'}, streams: 1},
  ]

  for (const [n, {options, streams}] of examples.entries()) {
    const open = (): Promise<Page> => openTab(chromium, {url: node.url, ...options}, [`topic${n}`])
    await waitFor([await open(), await open()], (await writer.publish(`topic${n}`, 1)).id)
    await until(`${streams} streams`, async () => (await getTopic(writer, `topic${n}`))?.subscribers === streams)
  }
})

describe.skipIf(noBrowser)('tabs of two releases', () => {
  /** The page and the package under `/next`, with another version. */
  function nextRelease(): Record<string, string> {
    const files = {...distFiles(), '/page': PAGE.replaceAll('/dist/', '/next/dist/')}
    return Object.fromEntries(
      Object.entries(files).map(([path, text]) => [`/next${path}`, text.replace(`'${VERSION}'`, "'next'")]),
    )
  }

  /** Opens two tabs of each release, and expects one stream for each release. Returns the names of the held locks. */
  async function expectTwoStreams(options: object, files: Record<string, string> = {}): Promise<string[]> {
    const node = await startNode('--auto-create')
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles(), ...nextRelease(), ...files})
    const tabs: Page[] = []
    for (const path of ['/page', '/next/page', '/page', '/next/page'])
      tabs.push(await openTab(chromium, {url: node.url, name: 'app', ...options}, ['a'], path))

    const writer = createClient({url: node.url})
    onTestFinished(writer.close)
    await waitFor(tabs, (await writer.publish('a', 1)).id)
    await until('two streams', async () => (await getTopic(writer, 'a'))?.subscribers === 2)

    const {held = []} = await (tabs[0] as Page).evaluate(() => navigator.locks.query())
    return held.flatMap(({name = ''}) => (name.endsWith('app') ? [name] : [])).sort()
  }

  test('have a worker each, even if they load the script from one URL', async () => {
    // The script is that of the release whose name it gets, as if the URL had changed its content in between.
    const worker = `const queue = []
      onconnect = (event) => queue.push(event)
      import(name.startsWith('next') ? '/next/dist/shared/worker.js' : '/dist/shared/worker.js')
        .then(() => queue.forEach(onconnect))`
    const index = (distFiles()['/dist/shared/index.js'] ?? '').replace('./worker.js', '/worker.js')
    const files = {'/worker.js': worker, '/dist/shared/index.js': index, '/next/dist/shared/index.js': index}
    expect(await expectTwoStreams({}, files)).toEqual([])
  })

  test('have a lock and a channel each', async () => {
    expect(await expectTwoStreams({worker: false})).toEqual([`${VERSION} app`, 'next app'])
  })

  test("do without a worker that has the other release's script", async () => {
    const files = {'/next/dist/shared/worker.js': `import '/dist/shared/worker.js'`}
    expect(await expectTwoStreams({}, files)).toEqual(['next app'])
  })

  test('do without a worker that welcomes them with another version', async () => {
    const worker = `onconnect = ({ports: [port]}) => {
      port.onmessage = () => port.postMessage({kind: 'welcome', hub: 'other'})
    }`
    expect(await expectTwoStreams({}, {'/next/dist/shared/worker.js': worker})).toEqual(['next app'])
  })
})

test.skipIf(noBrowser).each(Object.entries(MODES))(
  'tokenFor gets the topics of all tabs through %s',
  async (_, mode) => {
    const node = await startNodeWithAuth()
    const chromium = await Chromium.start({'/page': PAGE, ...distFiles()})
    let asked: string[] = []
    const openDocument = async (topic: string): Promise<Page> => {
      const page = await chromium.open('/page')
      await page.exposeFunction('tokenFor', ({subscribe}: TokenRequest) => sign({subscribe: (asked = subscribe)}))
      await page.waitForFunction('globalThis.isLoaded')
      await page.evaluate(`start({...${JSON.stringify({url: node.url, ...mode})}, tokenFor}, '${topic}')`)
      return page
    }
    const first = await openDocument('doc:1')
    const second = await openDocument('doc:2')
    expect(asked.sort()).toEqual(['doc:1', 'doc:2'])

    // This tab's own token lacks the topic of the other.
    await first.evaluate('refreshToken(client)')
    await waitFor([second], (await writer(node).publish('doc:2', 1)).id)

    await second.evaluate("client.subscribe('doc:3'); subscription.unsubscribe(); client.subscribe('doc:4').ready")
    expect(asked.sort()).toEqual(['doc:1', 'doc:3', 'doc:4'])
  },
)

describe.skipIf(noBrowser)('a tab gets its messages without sharing', () => {
  const forbid = `() => { throw new DOMException('storage is blocked', 'SecurityError') }`
  test.each([
    ['all locks are forbidden', `navigator.locks.request = async ${forbid}`],
    ['`navigator.locks.request` throws', `navigator.locks.request = ${forbid}`],
    ['channels are missing', 'delete globalThis.BroadcastChannel'],
    [
      'the lock of the shared stream is forbidden',
      `const request = navigator.locks.request.bind(navigator.locks)
      navigator.locks.request = async (name, ...rest) => (name.endsWith(' hub') ? (${forbid})() : request(name, ...rest))`,
    ],
  ])('if %s', async (_, breakFeature) => {
    const node = await startNode('--auto-create')
    const page = await (await Chromium.start({...distFiles(), '/page': PAGE})).open('/page')
    const errors: Error[] = []
    page.on('pageerror', (error) => errors.push(error))
    await page.waitForFunction('globalThis.isLoaded')
    await page.evaluate(`${breakFeature}; start({url: '${node.url}', name: 'hub', worker: false}, ['news'])`)

    const {id} = await node.publish('news', {value: 1})
    await waitFor([page], id)
    expect(errors).toEqual([])
  })
})
