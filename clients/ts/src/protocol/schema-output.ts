import {isPlain} from '../basics/plain-data.js'

/** A schema's output in a form that can be compared. */
export interface Output {
  /** The primitive values by path. An object's own entry is `Object`. */
  readonly leaves: Map<string, unknown>
  /** Whether it has content that can't be seen, such as a closure or private fields. */
  isOpaque: boolean
}

export function flatten(root: unknown): Output {
  const output: Output = {leaves: new Map(), isOpaque: false}
  const ancestors = new Set<unknown>()

  const visit = (given: unknown, path: string): void => {
    const value = jsonForm(given)
    if (typeof value === 'function') output.isOpaque = true
    if (!isObject(value)) {
      output.leaves.set(path, typeof value === 'function' ? Function : value)
      return
    }
    if (ancestors.has(value)) return

    const isCollection = Array.isArray(value) || value instanceof Map
    const members = isCollection ? [...value.entries()] : Object.entries(value)
    if (!isCollection && !isPlain(value)) {
      output.isOpaque ||= members.length === 0 || `${value.constructor}`.includes('.#')
    }

    output.leaves.set(path, Object)
    ancestors.add(value)
    for (const [key, member] of members) {
      const isNamed = !isObject(key)
      if (!isNamed) output.isOpaque = true
      visit(member, `${path}\0${isNamed ? String(key) : ''}`)
    }
    ancestors.delete(value)
  }

  visit(root, '')
  return output
}

/**
 * Whether `trial` is the same result as `before` and `after`, which are outputs for the complete value. Where those two
 * differ, the schema has used the clock or a random number.
 *
 * @param removed The values that the trial's input lacks.
 */
export function isSameResult(before: Output, trial: Output, after: Output, removed: readonly unknown[]): boolean {
  if (trial.leaves.size !== before.leaves.size) return false

  for (const [path, first] of before.leaves) {
    if (!trial.leaves.has(path)) return false
    const [leaf, last] = [trial.leaves.get(path), after.leaves.get(path)]
    if (Object.is(leaf, first)) continue
    if (Object.is(first, last) || typeof leaf !== typeof first) return false

    // A removed field may have shifted a time, as a duration does, or have been the prefix of a random id.
    const [earliest, time, latest] = [first, leaf, last] as [string, string, string]
    if (isTime(first) && (time < earliest || time > latest)) return false
    const isLostText = (text: unknown): boolean =>
      typeof text === 'string' && earliest.includes(text) && `${latest}`.includes(text) && !time.includes(text)
    if (typeof first === 'string' && removed.some(isLostText)) return false
  }
  return true
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null
}

/** Returns the text of a `Date` or the like, the items of a `Set`, and any other value unchanged. */
export function jsonForm(value: unknown): unknown {
  if (value instanceof Set) return [...value]
  const json: unknown = isObject(value) && typeof value['toJSON'] === 'function' ? value['toJSON']() : value
  return typeof json === 'string' ? json : value
}

/** Recognizes a Unix time, and a date in ISO format. */
function isTime(value: unknown): boolean {
  return typeof value === 'number' ? value > 1e9 : typeof value === 'string' && /^\d{4}-\d\d-\d\dT/.test(value)
}
