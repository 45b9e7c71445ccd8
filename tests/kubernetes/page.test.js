// What can be checked without Kubernetes. `make check-pages` runs this file too.
import assert from 'node:assert/strict'
import test from 'node:test'

import {GUIDE} from './support/guide.js'

test('every block of the page on Kubernetes is run', () => assert.deepEqual(GUIDE.unusedBlocks(), []))
