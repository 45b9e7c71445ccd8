/** Deeper values may be circular, which only `JSON.stringify` detects. */
const PLAIN_DEPTH_MAX = 8

/** Whether a value consists only of JSON's own types, and of members that are `undefined`. */
export function isPlainData(value: unknown, depth = PLAIN_DEPTH_MAX): boolean {
  if (typeof value !== 'object')
    return typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value)
  if (value === null) return true
  if (depth === 0 || 'toJSON' in value) return false

  const isArray = Array.isArray(value)
  if (!isArray && !isPlain(value)) return false
  for (const member of isArray ? value : Object.values(value)) {
    const isLeftOut = member === undefined && !isArray
    if (!isLeftOut && !isPlainData(member, depth - 1)) return false
  }
  return true
}

/** Whether an object belongs to no class. It may come from another realm, such as a frame. */
export function isPlain(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value)
  return !prototype || !Object.getPrototypeOf(prototype)
}
