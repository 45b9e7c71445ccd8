// A page that subscribes to the topic `news` with the TypeScript client, and records what its application sees.
import {untilEqual} from '../../browser/support/until.js'
import {startSite} from './site.js'

/** No regular heartbeat comes during a test, so none can release a message that the browser holds back. */
export const QUIET_NODE = ['--auto-create', '--keep-alive', '1h', '--max-messages', '100000']

/** Runs in a page or in a worker. It passes each event to `record`, and resolves when the subscription is live. */
async function read({isShared, hasOwnFetch, wrapper, selection = 'news', isLoop, busyMs = 0, ...options}, record) {
  const {createClient} = await import('/dist/index.js')
  const {createSharedClient} = await import('/dist/shared/index.js')
  if (hasOwnFetch) options.fetch = (url, init) => fetch(url, {...init, credentials: 'include'})
  if (wrapper) {
    const native = globalThis.fetch
    const withCookies = {fetch: (url, init) => native(url, {...init, credentials: 'include'})}.fetch
    const proxy = new Proxy(native, {apply: (_, __, args) => withCookies(...args)})
    globalThis.fetch = {function: withCookies, bound: withCookies.bind(globalThis), proxy}[wrapper]
  }
  const client = (isShared ? createSharedClient : createClient)({keepAliveMs: 3_600_000, ...options})
  client.onState(({kind, transport}) => record('states', transport ? `${kind} by ${transport}` : kind))
  globalThis.client = client

  const render = ({value}) => {
    record('values', value.number ?? value)
    for (const end = Date.now() + busyMs; Date.now() < end; );
  }
  if (!isLoop) return client.subscribe(selection, render).ready

  const messages = client.subscribe(selection)
  const consume = async () => {
    for await (const message of messages) {
      render(message)
      await new Promise((resolve) => setTimeout(resolve))
    }
  }
  void consume()
  return messages.ready
}

const FILES = {
  '/read.js': `export ${read}`,
  '/worker.js': `onmessage = async ({data}) => {
    const {read} = await import('/read.js')
    await read(data, (...event) => postMessage(event))
    postMessage(['ready', true])
  }`,
  '/frame': `<script type="module">
    import {read} from '/read.js'
    const record = (...event) => parent.postMessage(event, '*')
    onunhandledrejection = ({reason}) => record('errors', String(reason))
    onmessage = ({data}) => read(data, record).then(() => record('ready', true))
  </script>`,
}

/** Starts a site for `openReader`. */
export function startReaderSite(t, routes) {
  return startSite(t, {...FILES, ...routes})
}

/**
 * Opens a tab, and waits until its subscription is live.
 *
 * @param options The options of `read`, and those of the client.
 * @param {'page' | 'worker' | 'sandbox'} place Where the client runs.
 */
export async function openReader(browser, site, options, place = 'page') {
  const tab = await browser.open(site)
  await tab.evaluate(subscribe, {options, place})

  const seen = (kind) => tab.evaluate((kind) => window.seen[kind], kind)
  await untilEqual('a live subscription', () => seen('ready'), [true])
  return {tab, seen, waitForValues: (values) => untilEqual('the messages', () => seen('values'), values)}
}

function subscribe({options, place}) {
  window.seen = {ready: [], values: [], states: [], errors: []}
  const record = (kind, value) => window.seen[kind].push(value)
  addEventListener('error', ({message}) => record('errors', message))
  addEventListener('unhandledrejection', ({reason}) => record('errors', String(reason)))

  if (place === 'worker') {
    window.worker = new Worker('/worker.js', {type: 'module'})
    window.worker.onmessage = ({data}) => record(...data)
    window.worker.postMessage(options)
  } else if (place === 'sandbox') {
    const frame = Object.assign(document.createElement('iframe'), {sandbox: 'allow-scripts', src: '/frame'})
    frame.onload = () => frame.contentWindow.postMessage(options, '*')
    addEventListener('message', ({data}) => record(...data))
    document.body.append(frame)
  } else {
    // In Firefox, a module that WebDriver imports would get a global object of its own.
    const textContent = `import {read} from '/read.js'
      const record = (kind, value) => seen[kind].push(value)
      read(${JSON.stringify(options)}, record).then(() => record('ready', true))`
    document.body.append(Object.assign(document.createElement('script'), {type: 'module', textContent}))
  }
}
