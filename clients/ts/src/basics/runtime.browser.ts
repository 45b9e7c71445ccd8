import type * as server from './runtime.js'

/** Browsers need no workarounds. Bundlers use this file instead of `runtime.ts`, as `browser` in package.json says. */
export const withRoomForStream: typeof server.withRoomForStream = (_, run) => run()

/** Warnings don't suggest `streamPerSubscription` in browsers, which allow too few connections for it. */
export const SEPARATE_STREAMS = ''

/** A page has no control over the browser's connections. */
export function avoidOldConnections(): void {}

export function withLiveConnections(fetch: typeof globalThis.fetch): typeof globalThis.fetch {
  return fetch
}

/** A page encodes too few values to need the fast path of `toJson`. */
export function isPlainData(): boolean {
  return false
}
