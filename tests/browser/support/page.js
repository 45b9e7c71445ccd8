import {once} from 'node:events'
import {createReadStream} from 'node:fs'
import {createServer} from 'node:http'
import {after} from 'node:test'

import {WAIT_TIMEOUT_MS} from './until.js'

/** The skip reason, set when no browser is installed. */
export const skip = process.env.NO_BROWSER || false

const CLIENT = new URL('../../../clients/ts/', import.meta.url)

/** Events of the broker itself. */
const CONTROL = ['repl.gap', 'repl.ready', 'repl.cursor', 'repl.topic', 'repl.presence']

const ARGS = [
  '--no-sandbox', '--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking',
  '--disable-component-update', '--disable-sync',
  // Pages are too short-lived for optimised code to pay for its compilation.
  '--js-flags=--no-maglev --no-opt',
  // A host name that is not local, for pages of a foreign origin.
  '--host-resolver-rules=MAP other.example 127.0.0.1',
]

/** One for all tests of a file, as a promise. */
let browser
after(async () => (await browser)?.close())

/**
 * Opens a page in a new context, which shares no cookies, storage or connections with others.
 *
 * @param {object} [context] Options of Playwright's browser context.
 */
export async function browse(t, url, context = {}) {
  // Imported here, so that tests can be skipped if it is not installed.
  const {chromium} = await import('playwright-core')
  browser ??= chromium.launch({executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium-headless-shell', args: ARGS})
  const browserContext = await (await browser).newContext(context)
  t.after(() => browserContext.close())
  browserContext.setDefaultTimeout(WAIT_TIMEOUT_MS)
  const page = await browserContext.newPage()
  await page.goto(url)
  return page
}

/**
 * Opens a page from a web server on its own port, so it is cross-origin to every node.
 * It can import the TypeScript client from `/dist/index.js`.
 *
 * @param {{file?: URL, host?: string, query?: string, context?: object}} [page] Default: an empty page on localhost.
 */
export async function openPage(t, {file, host = 'localhost', query = '', context} = {}) {
  const server = createServer((request, response) => {
    const {pathname} = new URL(request.url, 'http://localhost')
    if (pathname.startsWith('/dist/')) {
      return createReadStream(new URL(`.${pathname}`, CLIENT)).pipe(response.writeHead(200, {'Content-Type': 'text/javascript'}))
    }
    if (pathname !== '/') return response.writeHead(404).end()
    response.writeHead(200, {'Content-Type': 'text/html; charset=utf-8'})
    if (file) createReadStream(file).pipe(response)
    else response.end('<!doctype html><title>empty</title>')
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    server.closeAllConnections()
    server.close()
  })
  return browse(t, `http://${host}:${server.address().port}/${query}`, context)
}

/** Holds back a page's requests for these URLs, and returns a function that lets them go. */
export async function hold(page, urls) {
  let release
  const released = new Promise((resolve) => (release = resolve))
  await page.route(urls, (route) => released.then(() => route.continue()))
  return release
}

/**
 * Subscribes with a plain `EventSource`, and records its events.
 *
 * @param {string[]} [types] Event types to record, besides `message` and those of the broker.
 */
export async function subscribe(page, url, types = []) {
  const listen = ({url, types}) => {
    const log = {events: [], opened: 0, failed: 0}
    const source = new EventSource(url)
    source.onopen = () => log.opened++
    source.onerror = () => log.failed++
    const write = ({type, data, lastEventId: id}) => log.events.push({type, id, data: JSON.parse(data)})
    for (const type of ['message', ...types]) source.addEventListener(type, write)
    Object.assign(window, {source, log})
  }
  await page.evaluate(listen, {url, types: [...CONTROL, ...types]})
  return new Subscriber(page)
}

/** A recorded `EventSource`. */
class Subscriber {
  constructor(page) {
    this.page = page
  }

  /** How often the stream opened and failed, and whether it is connecting, open or closed for good. */
  state() {
    return this.page.evaluate(() => {
      const {log, source} = window
      return {opened: log.opened, failed: log.failed, readyState: ['connecting', 'open', 'closed'][source.readyState]}
    })
  }

  events() {
    return this.page.evaluate(() => window.log.events)
  }

  async messages() {
    return (await this.events()).filter(({type}) => !type.startsWith('repl.'))
  }

  /** Waits for an event of this type, and returns the latest. */
  async next(type) {
    const newest = (type) => window.log.events.findLast((event) => event.type === type)
    return (await this.page.waitForFunction(newest, type, {polling: 20})).jsonValue()
  }

  /** Waits for the message with this id. */
  async message(id) {
    const stored = (id) => window.log.events.some(({data}) => data.id === id)
    await this.page.waitForFunction(stored, id, {polling: 20})
  }
}
