/** The actor as a page, which takes commands through `act`. With `#shared`, its tabs share a stream. */
import {createClient} from '../../src/index.js'
import {createSharedClient} from '../../src/shared/index.js'
import {createActor} from './actor.js'
import {trackListeners} from './listeners.js'

const listeners = trackListeners(window)
const timers = new Set<number>()
const {setTimeout, setInterval, clearTimeout} = window as Window

const track = (timer: number): number => (timers.add(timer), timer)
const clear = (timer: number): void => (timers.delete(timer), clearTimeout(timer))

Object.assign(window, {
  setTimeout(callback: () => void, ms: number) {
    const timer: number = track(setTimeout(() => (timers.delete(timer), callback()), ms))
    return timer
  },
  setInterval: (callback: () => void, ms: number) => track(setInterval(callback, ms)),
  clearTimeout: clear,
  clearInterval: clear,
  act: createActor(
    (options, {worker}) =>
      location.hash === '#shared' ? createSharedClient({...options, ...(!worker && {worker})}) : createClient(options),
    async () => {
      const {held = []} = await navigator.locks.query()
      return [...listeners(), ...[...timers].map(() => 'a timer'), ...held.map(({name}) => `the lock ${name}`)]
    },
  ),
})
