import type {Clock} from '../../../src/index.js'
import {BROKER_URL} from './network.js'
import type {World} from './world.js'

const LOCATIONS = {
  server: undefined,
  'same-origin page': {origin: BROKER_URL},
  'cross-origin page': {origin: 'https://application.invalid'},
}

type Cancel = () => void

/**
 * Makes the world the client's runtime, until the returned function is called. The owner of a shared stream has no
 * options for its clock and its `fetch`. The caller must not return to the event loop meanwhile.
 */
export function replaceGlobals({browser, deviceClock: clock, journal, network, settings}: World): () => void {
  const restorers = [
    replace(globalThis, {
      location: LOCATIONS[settings.runtime],
      console: {
        warn: (text: string) => journal.record('warning', text),
        error: (error: unknown) => journal.violate('the client reports an uncaught error', `${error}`),
      },
      // Without it, the client takes its keys from `Math.random`, which is faster and follows the seed.
      crypto: undefined,
      fetch: network.fetch,
      navigator: {locks: browser.locks},
      BroadcastChannel: function (name: string) {
        return browser.openChannel(name)
      },
      performance: {now: () => clock.now()},
      setTimeout: (callback: () => void, ms: number) => clock.after(ms, callback),
      clearTimeout: (cancel: Cancel) => cancel(),
      setInterval: (callback: () => void, ms: number) => every(clock, ms, callback),
      clearInterval: (cancel: Cancel) => cancel(),
    }),
    replace(Date, {now: () => clock.date()}),
    replace(Math, {random: () => clock.random()}),
    // Every abort creates an error, and capturing their stacks is slow.
    replace(Error, {stackTraceLimit: 0}),
  ]
  return () => restorers.forEach((restore) => restore())
}

/** Replaces properties, including those without a setter. Returns a function that restores them. */
function replace(target: object, properties: object): () => void {
  const originals = Object.keys(properties).map((name) => [name, Reflect.get(target, name)] as const)
  const define = (entries: readonly (readonly [string, unknown])[]): void => {
    for (const [name, value] of entries)
      Object.defineProperty(target, name, {value, configurable: true, writable: true})
  }
  define(Object.entries(properties))
  return () => define(originals)
}

function every(clock: Clock, ms: number, callback: () => void): Cancel {
  const tick = (): void => {
    cancel = clock.after(ms, tick)
    callback()
  }
  let cancel = clock.after(ms, tick)
  return () => cancel()
}
