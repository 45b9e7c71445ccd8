/**
 * Returns a random key, which must be unique but need not be secret. It avoids `randomUUID`, which pages without TLS
 * lack, and has a fallback for React Native, which has no `crypto`.
 */
export function randomKey(): string {
  const words = globalThis.crypto?.getRandomValues?.(new Uint32Array(4)) ?? [Date.now(), Math.random(), Math.random()]
  return Array.from(words, (word) => word.toString(16).padStart(8, '0')).join('')
}

let prefix: string | undefined
let count = 0

/**
 * Returns a unique idempotency key. The keys of one tick share their random part, which is slow to draw. It is kept no
 * longer, since copies of a process that start from one snapshot would then repeat each other's keys.
 */
export function messageKey(): string {
  if (prefix) return `${prefix}-${++count}`

  prefix = randomKey()
  count = 0
  void Promise.resolve().then(() => (prefix = undefined))
  return prefix
}
