/** Parses JSON, and returns `undefined` for any other text. */
export function parseJson(text = ''): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/** Deeper values may be circular, which only `JSON.stringify` detects. */
const PLAIN_DEPTH_MAX = 8

/** The built-in types whose content `JSON.stringify` leaves out, even if an instance has fields of its own. */
const OPAQUE = / (Map|Set|Error|Promise|Blob|File)]/

/**
 * Like `JSON.stringify`, but never loses data silently. Members that are `undefined` are left out.
 *
 * @throws {TypeError} JSON would empty a part of the value, such as a `Map`, or turn it into `null`, such as `NaN`.
 */
export function toJson(value: unknown): string {
  // A replacer makes `JSON.stringify` several times slower.
  if (isPlainData(value, PLAIN_DEPTH_MAX)) return JSON.stringify(value)

  return JSON.stringify(value, function (this: Record<string, unknown>, key: string, member: unknown) {
    const lost = describeLoss(this, key, member)
    if (lost) throw new TypeError(`JSON can't hold ${lost}${key && ` in \`${key}\``}: convert it to plain data`)
    return member
  })
}

/** Whether a value consists only of JSON's own types, and of members that are `undefined`. */
function isPlainData(value: unknown, depth: number): boolean {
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

/** Names what JSON would lose of `parent[key]`, if anything. `member` is that value after its `toJSON`. */
function describeLoss(parent: Record<string, unknown>, key: string, member: unknown): string | false {
  if (member === undefined) return Array.isArray(parent) && 'undefined'
  if (member === null) return parent[key] instanceof Date && 'an invalid Date'
  if (typeof member === 'number' || member instanceof Number) return !Number.isFinite(+member) && `${member}`
  if (typeof member === 'symbol') return 'a symbol'
  // A function in a field of a class instance is one of its methods.
  if (typeof member === 'function') return (isPlain(parent) || Array.isArray(parent)) && 'a function'
  if (typeof member !== 'object' || Array.isArray(member) || isPlain(member)) return false

  const isEmptied = OPAQUE.test(Object.prototype.toString.call(member)) || Object.keys(member).length === 0
  return isEmptied && `an instance of ${member.constructor?.name || 'a class'}`
}

/** Whether an object belongs to no class. It may come from another realm, such as a frame. */
function isPlain(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value)
  return !prototype || !Object.getPrototypeOf(prototype)
}
