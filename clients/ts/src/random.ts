/**
 * Returns a random key, which must be unique but need not be secret. It avoids `randomUUID`, which pages without TLS
 * lack, and has a fallback for React Native, which has no `crypto`.
 */
export function randomKey(): string {
  const words = globalThis.crypto?.getRandomValues?.(new Uint32Array(4)) ?? [Date.now(), Math.random(), Math.random()]
  return Array.from(words, (word) => word.toString(16).padStart(8, '0')).join('')
}
