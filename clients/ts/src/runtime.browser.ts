import type * as server from './runtime.js'

/** What bundlers give a page in place of `runtime.ts`, by `browser` in package.json. */
export const withRoomForStream: typeof server.withRoomForStream = (_, run) => run()

/** A page has too few connections for this remedy. */
export const SEPARATE_STREAMS = ''
