/** The components that show a store. Its source is open while there are any. */
export interface Listeners {
  /** For `useSyncExternalStore`. */
  subscribe(onChange: () => void): () => void
  /** Renders once for all changes of a tick. */
  changed(): void
}

export function createListeners(open: () => {unsubscribe(): void}): Listeners {
  const callbacks = new Set<() => void>()
  let source: {unsubscribe(): void} | undefined
  let isNotified = true
  return {
    subscribe(onChange) {
      callbacks.add(onChange)
      source ??= open()
      return () => {
        callbacks.delete(onChange)
        if (callbacks.size > 0) return
        source?.unsubscribe()
        source = undefined
      }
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
