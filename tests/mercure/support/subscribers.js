import {browse, skip as noBrowser} from '../../browser/support/page.js'
import {until} from '../../browser/support/until.js'

/** Topics below this one have JSON with a `title`. */
export const BOOKS = 'https://example.com/books'

/** Topics below this one have Turbo Streams. */
export const TURBO_BOOKS = 'https://symfony.com/ux-turbo/App%5CEntity%5CBook'

const noPackages = process.env.NO_PACKAGES

/**
 * @typedef {object} Context
 * @property {import('node:test').TestContext} t
 * @property {import('./hub.js').ProtocolVersion} protocol
 * @property {string} hub The Mercure hub's URL.
 * @property {string} token
 * @property {string} origin The origin of the application.
 *
 * @typedef {object} Subscriber
 * @property {string} name
 * @property {string | false} [skip] Why it can't run.
 * @property {(context: Context) => Promise<() => Promise<string[]>>} start Waits until the stream is open, and returns
 *   a function that lists the titles received so far.
 */

/** @type {Subscriber[]} */
export const SUBSCRIBERS = [
  {
    name: 'EventSource with a cookie',
    skip: noBrowser,
    start: inPage({hasCookie: true}, ({url}) => {
      new EventSource(url, {withCredentials: true}).onmessage = ({data}) => show(JSON.parse(data).title)
    }),
  },
  {
    name: '@symfony/ux-turbo',
    skip: noBrowser || noPackages,
    start: inPage({hasCookie: true, collection: TURBO_BOOKS}, async ({url}) => {
      await import('/@symfony/ux-turbo/dist/mercure_stream_source_element.js')
      const source = document.createElement('turbo-mercure-stream-source')
      source.setAttribute('src', url)
      source.setAttribute('private', '')
      document.body.append(source)
    }),
  },
  {
    // Uses the parameter and the cookie of 0.x, whichever token it is given.
    name: '@api-platform/admin',
    skip: noBrowser || noPackages,
    start: inPage({}, async ({hub, token, collection}) => {
      const {default: manager} = await import('/@api-platform/admin/lib/mercure/manager.js')
      manager.setMercureOptions({hub, jwt: token, topicUrl: collection})
      manager.subscribe('/books/1', '/books/1', ({title}) => show(title))
    }),
  },
  {
    name: 'event-source-polyfill',
    skip: noBrowser || noPackages,
    start: inPage({}, async ({url, token}) => {
      await import('/event-source-polyfill/src/eventsource.js')
      const source = new window.EventSourcePolyfill(url, {headers: {Authorization: `Bearer ${token}`}})
      source.onmessage = ({data}) => show(JSON.parse(data).title)
    }),
  },
  {
    name: '@microsoft/fetch-event-source',
    skip: noBrowser || noPackages,
    start: inPage({}, async ({url, token}) => {
      const {fetchEventSource} = await import('/@microsoft/fetch-event-source/lib/esm/index.js')
      fetchEventSource(url, {
        headers: {Authorization: `Bearer ${token}`},
        // Called for events of every type, and for blocks without data. The hub must send none of its own.
        onmessage: (event) => show(event.data && !event.event ? JSON.parse(event.data).title : JSON.stringify(event)),
      })
    }),
  },
  {
    name: 'eventsource in Node.js',
    skip: noPackages,
    async start({t, protocol, hub, token}) {
      const {EventSource} = await import('eventsource')
      const source = new EventSource(streamUrl(hub, protocol, BOOKS), {
        fetch: (url, init) => fetch(url, {...init, headers: {...init.headers, Authorization: `Bearer ${token}`}}),
      })
      t.after(() => source.close())
      const titles = []
      source.onmessage = ({data}) => titles.push(JSON.parse(data).title)
      // The node writes the first id after the head of the response. Without it, the stream can't resume.
      let hasId = false
      source.addEventListener('repl.ready', () => (hasId = true))
      await until('an open stream with an id', () => hasId)
      return async () => titles
    },
  },
]

/**
 * A subscriber that runs a script in a page with cookies and connections of its own.
 *
 * @param {{hasCookie?: boolean, collection?: string}} options
 * @param {(given: {url: string, hub: string, token: string, collection: string}) => unknown} script
 * @returns {Subscriber['start']}
 */
function inPage({hasCookie = false, collection = BOOKS}, script) {
  return async ({t, protocol, hub, token, origin}) => {
    const page = await browse(t, hasCookie ? `${origin}/?cookie=${protocol.cookie}=${token}` : origin)
    const [response] = await Promise.all([
      page.waitForResponse((response) => response.url().startsWith(hub) && response.request().method() === 'GET'),
      page.evaluate(script, {url: streamUrl(hub, protocol, collection), hub, token, collection}),
    ])
    if (!response.ok()) throw new Error(`${response.url()}: ${response.status()}`)
    return () => page.evaluate(() => Array.from(document.querySelectorAll('li'), (item) => item.textContent))
  }
}

function streamUrl(hub, protocol, collection) {
  return `${hub}?${new URLSearchParams({[protocol.parameter]: protocol.itemsOf(collection)})}`
}
