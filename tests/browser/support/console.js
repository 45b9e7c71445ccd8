// Shared helpers of the console tests.

import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {randomUUID} from 'node:crypto'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {assertAccessible} from './axe.js'
import {REPL_BINARY} from './broker.js'
import {browse} from './page.js'
import {until} from './until.js'

/** Not UTC, so that tests notice a local time mistaken for UTC. */
export const TIME_ZONE = 'Asia/Tokyo'

/** Where `make pictures` saves the screenshots for the docs. Without it, they are taken and discarded. */
export const SCREENSHOT_DIR = process.env.CONSOLE_PICTURES

/** Largest file that may be committed: see tests/text/tidy.rs. */
const SCREENSHOT_BYTES_MAX = 200_000

/** Opens a console, and waits until it has data or asks for a token. Errors on the page fail the test. */
export async function open(t, node, hash = '', prepare = () => {}) {
  // Without a GPU, the animation of the topology keeps a core busy.
  const page = await browse(t, 'about:blank', {timezoneId: TIME_ZONE, reducedMotion: 'reduce'})
  await page.setViewportSize({width: 1280, height: 800})
  const errors = []
  page.on('pageerror', (error) => errors.push(error.message))
  page.on('console', (message) => /Content Security Policy|TrustedHTML/.test(message.text()) && errors.push(message.text()))
  t.after(() => assert.deepEqual(errors, []))
  prepare(page)
  await page.goto(`${node.url}/console${hash}`)
  await page.locator('#state:not(:text("Connecting…"))').waitFor()
  return page
}

/** Presses the button of this name in a page, or in a part of one. */
export function press(within, name) {
  return within.getByRole('button', {name, exact: true}).click()
}

export async function signIn(page, token) {
  // Not just any label with the word: after a sign-out, the old page may still be there.
  await page.getByLabel(/^Token/).fill(token)
  await press(page, 'Sign in')
}

/** A directory that is removed after the test. */
export function tempDir(t) {
  const dir = mkdtempSync(join(tmpdir(), 'repl-console-'))
  t.after(() => rmSync(dir, {recursive: true}))
  return dir
}

/** The flags of a node that asks for tokens, and a function that makes them. */
export function issuer(t) {
  const secret = join(tempDir(t), 'secret')
  writeFileSync(secret, 'a-secret-of-more-than-32-bytes-without-spaces', {mode: 0o600})
  const token = (subject, ...rights) =>
    execFileSync(REPL_BINARY, ['token', 'create', '--secret-file', secret, '--subject', subject, ...rights]).toString().trim()
  return {flags: ['--token-secret-file', secret], token}
}

/** Checks a page with axe, and that nothing is too wide for it: on a phone and on a desktop, in light and dark. */
export async function checkAccessibility(page, what) {
  for (const width of [360, 1280]) {
    await page.setViewportSize({width, height: 800})
    for (const scheme of ['dark', 'light']) {
      await useScheme(page, scheme)
      await assertAccessible(page, `${what}, ${width} wide, ${scheme}`)
    }
    const tooWide = await page.locator('html, .panel, .table, .tail, dialog').evaluateAll((all) =>
      all.filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.outerHTML.slice(0, 80)))
    assert.deepEqual(tooWide, [], `${what}, ${width} wide: ${tooWide}`)
  }
}

/** Takes a screenshot for the docs once `ready` is on the page: of a viewport, or else of the whole page. */
export async function takePicture(page, name, scheme, ready, viewport) {
  await page.setViewportSize(viewport ?? {width: 1280, height: 600})
  await useScheme(page, scheme)
  await page.mouse.move(0, 0)
  await page.locator(ready).first().waitFor()
  const png = await page.screenshot({path: SCREENSHOT_DIR && join(SCREENSHOT_DIR, `${name}.png`), fullPage: !viewport})
  assert.ok(!SCREENSHOT_DIR || png.length < SCREENSHOT_BYTES_MAX, `${name}: ${png.length} bytes`)
}

export async function useScheme(page, colorScheme) {
  await page.emulateMedia({colorScheme})
  await page.locator(`html[data-theme=${colorScheme}]`).waitFor()
}

/**
 * Stops reading a stream, and publishes until its node has noticed: more than the kernel buffers on both sides. In
 * batches that a busy node can store in time, and no more than needed, since the node closes the stream after 25
 * seconds.
 */
export async function stall(node, subscriber, topic) {
  subscriber.socket.pause()
  const line = () => JSON.stringify({value: 'x'.repeat(60_000), key: randomUUID()}) // An idempotency key.
  await until('a stalled stream', async () => {
    const body = Array.from({length: 10}, line).join('\n')
    const response = await fetch(`${node.url}/topics/${topic}`, {method: 'POST', headers: {'Content-Type': 'application/x-ndjson'}, body})
    assert.equal(response.status, 201)
    const {streams} = await node.get('/streams?slow=true')
    return streams.some(({address}) => address === `127.0.0.1:${subscriber.socket.localPort}`)
  })
}
