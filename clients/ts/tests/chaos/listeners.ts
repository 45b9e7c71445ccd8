/** Watches what is added to a target from now on. Returns a function that names the listeners that are still there. */
export function trackListeners(target: EventTarget): () => string[] {
  let added: {type: string; listener: unknown; signal: AbortSignal | undefined}[] = []
  const {addEventListener, removeEventListener} = target
  target.addEventListener = (type, listener, options) => {
    added.push({type, listener, signal: Object(options).signal})
    addEventListener.call(target, type, listener, options)
  }
  target.removeEventListener = (type, listener, options) => {
    added = added.filter((each) => each.type !== type || each.listener !== listener)
    removeEventListener.call(target, type, listener, options)
  }
  return () => added.filter(({signal}) => !signal?.aborted).map(({type}) => `a listener for ${type}`)
}
