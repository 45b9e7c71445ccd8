import {defineConfig} from 'vitest/config'

import {skips} from './tests/support/skips.js'

export default defineConfig({
  test: {
    include: ['tests/**/*.test.{ts,tsx}'],
    // Tests wait for nodes about half of the time. More would starve them on two cores.
    maxWorkers: 2,
    reporters: ['default', skips, '../../tests/verify/reporters/vitest.js'],
    // Over twice the helpers' wait timeout, so that their clearer errors come first.
    testTimeout: 300_000,
    hookTimeout: 300_000,
  },
})
