/**
 * Events after which open connections may be dead, or reconnecting may succeed: the network is back, or the page was
 * restored or became visible.
 */
const CHANGES = ['online', 'pageshow', 'visibilitychange'] as const

/** Calls `onChange` when the page wakes. With `networkChanged`, connections may be dead. Returns a function to stop. */
export function onWakeup(onChange: (networkChanged: boolean) => void): () => void {
  // Server runtimes may lack these functions.
  const {addEventListener, removeEventListener} = globalThis as Partial<typeof globalThis>
  const listener = ({type, persisted}: Event & {persisted?: boolean}): void => {
    // Ignore pages that are being loaded or hidden.
    const isResumed = type === 'pageshow' ? persisted : type === 'online' || document.visibilityState === 'visible'
    if (isResumed) onChange(type !== 'visibilitychange')
  }

  for (const change of CHANGES) addEventListener?.(change, listener)
  return () => {
    for (const change of CHANGES) removeEventListener?.(change, listener)
  }
}
