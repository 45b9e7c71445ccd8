import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'
import {createRequire} from 'node:module'

/**
 * Asserts that a page, as it is shown now, breaks no rule of axe.
 *
 * @param {import('playwright-core').Page} page
 * @param {string} what
 */
export async function assertAccessible(page, what) {
  if (await page.evaluate(() => !window.axe)) {
    await page.evaluate(readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8'))
  }
  // To describe and return what passes would take longer than the check.
  const violations = await page.evaluate(async () => (await window.axe.run({resultTypes: ['violations']})).violations)
  const faults = violations.flatMap(({id, nodes}) => nodes.map(({html, failureSummary}) => `${id}: ${html} ${failureSummary}`))
  assert.deepEqual(faults, [], `${what}: ${faults.join('\n')}`)
}
