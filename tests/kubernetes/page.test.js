// What can be checked without Kubernetes. `make check-pages` runs this file too.
import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'
import test from 'node:test'

import {GUIDE, STEPS} from './support/guide.js'

test('every block of the page on Kubernetes is run', () => assert.deepEqual(GUIDE.unusedBlocks(), []))

test('the changelog has the command that keeps the volumes of 0.8.0, as the page does', () => {
  assert.ok(readFileSync(new URL('../../CHANGELOG.md', import.meta.url), 'utf8').includes(STEPS.retainVolumes.trim()))
})
