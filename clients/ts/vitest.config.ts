import {defineConfig} from 'vitest/config'

import {skips} from './tests/support/skips.js'

export default defineConfig({
  test: {
    include: ['tests/**/*.test.{ts,tsx}'],
    // Nodes and browsers share two cores, so files run one after the other.
    fileParallelism: false,
    reporters: ['default', skips, '../../tests/verify/reporters/vitest.js'],
    // Over twice the helpers' wait timeout, so that their clearer errors come first.
    testTimeout: 300_000,
    hookTimeout: 300_000,
  },
})
