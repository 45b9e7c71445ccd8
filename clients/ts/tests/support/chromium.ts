import {once} from 'node:events'
import {createServer} from 'node:http'
import type {AddressInfo} from 'node:net'

import {chromium, type Browser, type BrowserContext, type Page} from 'playwright-core'
import {afterAll, onTestFinished} from 'vitest'

import {bundle} from './bundle.js'
import {WAIT_TIMEOUT_MS} from './cluster.js'

export const noBrowser = Boolean(process.env['NO_BROWSER'])

/** Files of a web server, by path. Text that doesn't start with `<` is a script. */
export type Files = Record<string, string>

/** One for all tests of a file. */
let browser: Promise<Browser> | undefined
afterAll(async () => (await browser)?.close())

/** A new context of the browser, and a web server, whose origin differs from that of every node. */
export class Chromium {
  readonly #context: BrowserContext
  readonly url: string

  private constructor(context: BrowserContext, url: string) {
    this.#context = context
    this.url = url
  }

  static async start(files: Files): Promise<Chromium> {
    const server = createServer((request, response) => {
      const file = files[request.url ?? ''] ?? (request.url === '/' ? '<!doctype html><title>empty</title>' : undefined)
      if (file === undefined) return void response.writeHead(404).end()
      const type = file.startsWith('<') ? 'text/html' : 'text/javascript'
      response.writeHead(200, {'Content-Type': `${type}; charset=utf-8`}).end(file)
    })
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    const args = ['--no-sandbox', '--disable-gpu', '--disable-background-networking', '--disable-component-update']
    browser ??= chromium.launch({
      executablePath: process.env['CHROMIUM'] ?? '/usr/bin/chromium-headless-shell',
      args,
    })
    const context = await (await browser).newContext()
    onTestFinished(async () => {
      await context.close()
      server.closeAllConnections()
      server.close()
    })
    context.setDefaultTimeout(WAIT_TIMEOUT_MS)
    return new Chromium(context, `http://localhost:${(server.address() as AddressInfo).port}`)
  }

  /** Opens a tab. */
  async open(path = '/'): Promise<Page> {
    const page = await this.#context.newPage()
    await page.goto(this.url + path)
    return page
  }

  /** Closes all tabs before the end of the test. */
  close(): Promise<void> {
    return this.#context.close()
  }
}

/** Opens a page that runs a script, and waits until the script has set the global `ready`. */
export async function openScript(file: string, ready = 'run'): Promise<Page> {
  const chromium = await Chromium.start({
    '/page.js': await bundle(file),
    '/page': '<!doctype html><body></body><script type="module" src="/page.js"></script>',
  })
  const page = await chromium.open('/page')
  await page.waitForFunction(`globalThis.${ready}`)
  return page
}

/** Waits until an element exists and has exactly this text. */
export function waitForText(page: Page, selector: string, text: string): Promise<void> {
  return page.locator(selector).getByText(text, {exact: true}).waitFor()
}

/** Waits until the page's list items are these. */
export async function waitForItems(page: Page, ...wanted: readonly string[]): Promise<void> {
  const isShown = (wanted: string): boolean =>
    [...document.querySelectorAll('li')].map(({textContent}) => textContent).join() === wanted
  await page.waitForFunction(isShown, wanted.join())
}
