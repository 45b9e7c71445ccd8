interface Runtimes {
  readonly Buffer?: {byteLength(text: string): number}
}

/** The size of a text in UTF-8. `Buffer` counts without copying the text, but edge runtimes may lack it. */
export function utf8Length(text: string): number {
  const {Buffer} = globalThis as Runtimes
  return Buffer ? Buffer.byteLength(text) : new TextEncoder().encode(text).length
}
