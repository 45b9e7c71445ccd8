import type {Clock} from './clock.js'
import type {UnavailableError} from './error.js'

/** Throws the signal's reason if it has aborted. React Native's signals have neither this method nor a reason. */
export function throwIfAborted(signal: AbortSignal | undefined): void {
  if (signal?.aborted) throw reasonOf(signal)
}

/** Settles like `promise`, or rejects as soon as the signal aborts. */
export function abortable<T>(signal: AbortSignal | undefined, promise: Promise<T>): Promise<T> {
  if (!signal) return promise
  return new Promise<T>((resolve, reject) => {
    const stopListening = onAbort(signal, reject)
    promise.then(resolve, reject).finally(stopListening)
    throwIfAborted(signal)
  })
}

/** Waits, or rejects as soon as the signal aborts. */
export function sleep(clock: Pick<Clock, 'after'>, ms: number, signal: AbortSignal | undefined): Promise<void> {
  let cancel: () => void
  const elapsed = new Promise<void>((resolve) => (cancel = clock.after(ms, resolve)))
  return abortable(signal, elapsed).finally(() => cancel())
}

/** Settles like `promise`, or rejects with `error` after `ms`. */
export function within<T>(clock: Clock, ms: number, promise: Promise<T>, error: UnavailableError): Promise<T> {
  return new Promise((resolve, reject) => {
    const cancelTimeout = clock.after(ms, () => reject(error))
    promise.then(resolve, reject).finally(cancelTimeout)
  })
}

/** Aborts `controller` when `signal` aborts, or now if it has. Returns a function that undoes the connection. */
export function forwardAbort(signal: AbortSignal | undefined, controller: AbortController): () => void {
  if (signal?.aborted) controller.abort(reasonOf(signal))
  return onAbort(signal, (reason) => controller.abort(reason))
}

type Listener = (reason: unknown) => void

const listenersOf = new WeakMap<AbortSignal, Set<Listener>>()

/**
 * Calls `listener` when a signal aborts. Returns a function that removes it. All listeners of a signal share one event
 * listener, because `addEventListener` takes linear time in Node.js.
 */
export function onAbort(signal: AbortSignal | undefined, listener: Listener): () => void {
  if (!signal) return () => {}

  const listeners = listenersOf.get(signal) ?? new Set()
  listeners.add(listener)
  listenersOf.set(signal, listeners)
  signal.addEventListener('abort', callListeners)

  return () => {
    const wasListening = listeners.delete(listener)
    if (wasListening && listeners.size === 0) signal.removeEventListener('abort', callListeners)
  }
}

/** Calls a signal's listeners. It uses `target`, because `this` is not the signal in older Cloudflare Workers. */
function callListeners({target}: Event): void {
  listenersOf.get(target as AbortSignal)?.forEach((listener) => listener(reasonOf(target as AbortSignal)))
}

function reasonOf({reason}: AbortSignal): unknown {
  return reason ?? Object.assign(new Error('aborted'), {name: 'AbortError'})
}
