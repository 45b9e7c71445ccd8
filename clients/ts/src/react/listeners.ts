import {asHook} from '../subscriptions/resubscription.js'

/** A store's React subscribers. The upstream subscription stays open while there is at least one. */
export interface Listeners {
  /** Adds a listener, as `useSyncExternalStore` expects. Returns a function that removes it. */
  subscribe(onChange: () => void): () => void
  /** Replaces the upstream subscription. */
  reopen(): void
  /** Notifies the listeners, once for all changes of a tick. */
  changed(): void
}

export function createListeners(open: () => {unsubscribe(): void}): Listeners {
  const callbacks = new Set<() => void>()
  let upstream: {unsubscribe(): void} | undefined
  let isNotified = true

  return {
    subscribe(onChange) {
      callbacks.add(onChange)
      upstream ??= asHook(open)

      return () => {
        callbacks.delete(onChange)
        if (callbacks.size > 0) return
        upstream?.unsubscribe()
        upstream = undefined
      }
    },
    reopen() {
      // Subscribe before unsubscribing, so that the client doesn't become idle and discard its token.
      const previous = upstream
      upstream = asHook(open)
      previous?.unsubscribe()
    },
    changed() {
      if (!isNotified) return
      isNotified = false
      queueMicrotask(() => {
        isNotified = true
        for (const callback of callbacks) callback()
      })
    },
  }
}
