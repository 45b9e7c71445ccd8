import {isPlain} from './plain-data.js'
import {isPlainData} from './runtime.js'

/** Parses JSON, and returns `undefined` for any other text. */
export function parseJson(text = ''): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/** The built-in types whose content `JSON.stringify` leaves out, even if an instance has fields of its own. */
const OPAQUE = / (Map|Set|Error|Promise|Blob|File)]/

/**
 * Like `JSON.stringify`, but never loses data silently. Members that are `undefined` are left out.
 *
 * @throws {TypeError} JSON would empty a part of the value, such as a `Map`, or turn it into `null`, such as `NaN`.
 */
export function toJson(value: unknown): string {
  // A replacer makes `JSON.stringify` several times slower.
  if (isPlainData(value)) return JSON.stringify(value)

  return JSON.stringify(value, function (this: Record<string, unknown>, key: string, member: unknown) {
    const lost = describeLoss(this, key, member)
    if (lost) throw new TypeError(`JSON can't hold ${lost}${key && ` in \`${key}\``}: convert it to plain data`)
    return member
  })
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
