// Removes the fields that a schema strips. Readers apply the schema too, so its output can't be sent in place of its
// input. Standard Schema doesn't list a schema's fields, so they are found by watching the schema validate.

import {toJson} from '../basics/json.js'
import {isPlainData} from '../basics/plain-data.js'
import {flatten, isObject, isSameResult, jsonForm, type Output} from './schema-output.js'
import {check, type Schema} from './schema.js'

/** Any value may take this many trials, each of which validates it up to three times. */
const TRIALS_MIN = 16
/** A small value may take more trials, until they have covered this much JSON. */
const TRIAL_CHARS_MAX = 1_000_000

/** A field of the input that the output doesn't have in the same place with the same value. */
interface Field {
  readonly parent: Record<string, unknown>
  readonly key: string
  readonly value: unknown
  /** Whether the output has this key, with another value. */
  readonly isConverted: boolean
}

/**
 * Validates a value as readers will get it. Returns it, or a copy without the fields that the schema strips. A field
 * that the schema declares stays even if a transform drops it, since a reader's result may depend on it at another time.
 *
 * @throws {InvalidValueError} The schema rejects the value.
 */
export function withoutHiddenFields(schema: Schema, topic: string, value: unknown): unknown {
  // Each validation gets its own copy, since a schema may change its input.
  const json = toJson(value ?? null)
  const result = check(schema, topic, JSON.parse(json))
  const data: unknown = JSON.parse(json)
  const fields = differingFields(data, result)
  if (fields.length === 0) return value

  // Most schemas only strip, which is cheap to confirm. Lengths are compared since a schema may reorder keys.
  if (isPlainData(result) && areUndeclared(schema, data, fields)) {
    const stripped = jsonWith(data, fields, () => undefined)
    const expected = JSON.stringify(result)
    const trial = stripped.length === expected.length ? tryParsing(schema, JSON.parse(stripped)) : undefined
    if (trial && isPlainData(trial.value) && JSON.stringify(trial.value) === expected) return JSON.parse(stripped)
  }

  const watched: unknown = JSON.parse(json)
  const {reads, isParentRead} = watch(differingFields(watched, result))
  const before = outputOf(schema, watched) ?? flatten(result)

  let hasRemoved = false
  const tryRemoving = (group: Field[]): boolean => {
    for (const {parent, key} of group) parent[key] = undefined
    const trial = outputOf(schema, JSON.parse(JSON.stringify(data)))
    const removed = group.map((field) => field.value)
    const isSame = (after: Output | undefined): boolean =>
      !!trial && !!after && isSameResult(before, trial, after, removed)

    const isUnneeded = !!trial && (isSame(before) || isSame(outputOf(schema, JSON.parse(json))))
    if (isUnneeded) hasRemoved = true
    else for (const field of group) field.parent[field.key] = field.value
    return isUnneeded
  }

  // An opaque output may hold an object that the schema has passed on without reading it.
  const unread = fields.filter((_, n) => !reads.has(n) && (!before.isOpaque || isParentRead(n)))
  if (unread.length > 0 && !tryRemoving(unread)) {
    // The result may depend on which keys exist, but not on values that nothing has read.
    for (const {parent, key} of unread) parent[key] = null
    hasRemoved = true
  }

  // A field that was read may still be stripped, if only another branch of a union declares it. A wrong yes would change
  // what readers get, so an opaque output keeps such fields.
  const read = before.isOpaque ? [] : fields.filter((field, n) => reads.has(n) && !field.isConverted)
  const tryStripping = (group: Field[]): boolean => areUndeclared(schema, data, group) && tryRemoving(group)
  removeInGroups(read, tryStripping, Math.max(TRIALS_MIN, TRIAL_CHARS_MAX / json.length))

  return hasRemoved ? JSON.parse(JSON.stringify(data)) : value
}

function differingFields(input: unknown, output: unknown, fields: Field[] = []): Field[] {
  if (!isObject(input)) return fields

  const members = output instanceof Map ? Object.fromEntries(output) : isObject(output) ? output : {}
  for (const [key, value] of Object.entries(input)) {
    const isConverted = Object.hasOwn(members, key) && members[key] !== undefined
    const member: unknown = isConverted ? members[key] : undefined
    const isKept = isObject(value) ? isObject(member) : value === jsonForm(member)
    if (!isKept && !Array.isArray(input)) fields.push({parent: input, key, value, isConverted})
    differingFields(value, member, fields)
  }
  return fields
}

/** Records the indexes of the fields that are read, and whether any member of a field's object is. */
function watch(fields: Field[]): {reads: Set<number>; isParentRead: (index: number) => boolean} {
  const reads = new Set<number>()
  const parents = new Set<unknown>()

  // Getters survive `structuredClone` and the copying of property descriptors, unlike a proxy.
  for (const [n, {parent, key, value}] of fields.entries()) {
    Object.defineProperty(parent, key, {
      get() {
        reads.add(n)
        parents.add(parent)
        return value
      },
      set(this: object, assigned: unknown) {
        Object.defineProperty(this, key, {value: assigned, writable: true})
      },
    })
  }

  // A member without a getter is one that the output has kept.
  const isRead = ({parent}: Field): boolean =>
    parents.has(parent) || Object.keys(parent).some((key) => Object.getOwnPropertyDescriptor(parent, key)?.writable)
  return {reads, isParentRead: (n) => isRead(fields[n] as Field)}
}

/** Whether the schema accepts values of the wrong type in these fields. */
function areUndeclared(schema: Schema, data: unknown, fields: Field[]): boolean {
  const json = jsonWith(data, fields, (value) => (Array.isArray(value) ? {} : [{}]))
  return tryParsing(schema, JSON.parse(json)) !== undefined
}

/** Serializes `data` with other values in some of its fields. `undefined` leaves a field out. */
function jsonWith(data: unknown, fields: Field[], replace: (value: unknown) => unknown): string {
  const before = fields.map(({parent, key}) => parent[key])
  for (const {parent, key, value} of fields) parent[key] = replace(value)
  const json = JSON.stringify(data)
  for (const [n, {parent, key}] of fields.entries()) parent[key] = before[n]
  return json
}

function outputOf(schema: Schema, input: unknown): Output | undefined {
  const result = tryParsing(schema, input)
  return result && flatten(result.value)
}

/** Returns `undefined` if the schema rejects the input. */
function tryParsing(schema: Schema, input: unknown): {value: unknown} | undefined {
  try {
    const result = schema['~standard'].validate(input)
    // Zod returns a rejected promise if a transform throws.
    if (result instanceof Promise) result.catch(() => {})
    else if (!result.issues) return result
  } catch {
    // A transform has missed a field.
  }
  return undefined
}

/** Tries all fields at once, then those of each name, so that a list's length adds no trials, and then single ones. */
function removeInGroups(fields: Field[], tryRemoving: (group: Field[]) => boolean, trialsMax: number): void {
  if (fields.length === 0 || tryRemoving(fields) || fields.length === 1) return

  const byName = new Map<string, Field[]>()
  for (const field of fields) {
    const group = byName.get(field.key) ?? []
    group.push(field)
    byName.set(field.key, group)
  }

  const groups = [...byName.values()].sort((a, b) => b.length - a.length)
  for (const [trials, group] of groups.entries()) {
    if (trials >= trialsMax) return
    const isRemoved = tryRemoving(group)
    if (!isRemoved && group.length > 1 && group.length <= TRIALS_MIN) groups.push(...group.map((field) => [field]))
  }
}
