/** Runs a callback of the application. An exception is reported as uncaught, and affects no other callback. */
export function runCallback(callback: () => void): void {
  try {
    callback()
  } catch (error) {
    report(error)
  }
}

/** Reports an error as uncaught. In Node.js, where that would end the process, the error is only logged. */
export function report(error: unknown): void {
  if (!('onerror' in globalThis)) return console.error(error)
  queueMicrotask(() => {
    throw error
  })
}
