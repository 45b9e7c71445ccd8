// Bundlers use this file instead of `backend.ts`, as `browser` in package.json says.

/** A page rarely publishes to many topics at once, so it doesn't download the code that combines requests. */
export const createCombining = undefined
