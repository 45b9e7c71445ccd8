import {parseSnapshot, type Visibility} from './database-snapshot.js'
import {isOlder} from './row-version.js'

/** How many deleted rows a table remembers. A late update is usually only seconds late. */
const TOMBSTONES_MAX = 10_000

/** What `load` returns if the changes come from a PostgreSQL outbox, which may lag behind the database. */
export interface RowSnapshot<Row> {
  readonly rows: Iterable<Row>
  /**
   * The transactions that the rows include, in the format of the outbox's recipe for a live list. Read it in the same
   * statement as the rows, or in the same `repeatable read` transaction. The list skips the messages of these
   * transactions, which it recognises by their header `repl.transaction`.
   */
  readonly snapshot: string
}

/** A published change of one row. */
export interface Change<Row> {
  readonly id: string
  /** The whole row. Of a deleted row, only the key is certain. */
  readonly row: Row
  readonly isDeletion: boolean
  /** The database transaction, if the change comes from an outbox that names it. */
  readonly transaction: string | undefined
}

/** The rows of one load, and the changes since. */
export interface RowTable<Row> {
  readonly rows: ReadonlyMap<string, Row>
  /** Applies a change if it is `later` than the load, unless its version is outdated. */
  apply(change: Change<Row>): Visibility
}

export function createRowTable<Row>(
  loaded: Iterable<Row> | RowSnapshot<Row>,
  keyOf: (row: Row) => string,
  version: ((row: Row) => number | string) | undefined,
): RowTable<Row> {
  const isPlain = Symbol.iterator in loaded
  const visibilityOf = isPlain ? undefined : parseSnapshot(loaded.snapshot)
  const rows = new Map([...(isPlain ? loaded : loaded.rows)].map((row) => [keyOf(row), row]))
  /** The last versions of deleted rows, oldest deletion first. */
  const tombstones = new Map<string, number | string>()

  /**
   * `version` may throw, or make up a version as `Number` and `?? 0` do, if it reads a field that is missing, or a null
   * for which it tries no other field.
   */
  const ownVersion = (row: Row): number | string | undefined => {
    const reads: unknown[] = []
    try {
      const result = version?.(recordReads(Object(row), reads) as Row)
      return reads.includes(undefined) || reads.at(-1) === null || Number.isNaN(result) ? undefined : result
    } catch {
      return undefined
    }
  }

  const isOutdated = ({id, row, isDeletion, transaction}: Change<Row>): boolean => {
    const next = isDeletion ? ownVersion(row) : version?.(row)
    if (next === undefined) return false

    const current = rows.get(id)
    if (version && current !== undefined) return isOlder(next, version(current))

    // An outbox keeps the order of a row's changes, so its update has recreated the row, whatever the version.
    const deleted = tombstones.get(id)
    return deleted !== undefined && !transaction && ownVersion(row) !== undefined && !isOlder(deleted, next)
  }

  const write = ({id, row, isDeletion}: Change<Row>): void => {
    tombstones.delete(id)
    if (!isDeletion) {
      rows.set(id, row)
      return
    }

    rows.delete(id)
    const last = ownVersion(row)
    if (last !== undefined) tombstones.set(id, last)
    if (tombstones.size > TOMBSTONES_MAX) tombstones.delete(tombstones.keys().next().value as string)
  }

  return {
    rows,
    apply(change) {
      const visibility = visibilityOf && change.transaction ? visibilityOf(change.transaction) : 'later'
      if (visibility === 'later' && !isOutdated(change)) write(change)
      return visibility
    },
  }
}

/** Returns a view of an object that appends the value of each field that is read to `reads`, also in nested objects. */
function recordReads(object: object, reads: unknown[]): object {
  return new Proxy(object, {
    get(target, name) {
      const value: unknown = Reflect.get(target, name)
      reads.push(value)
      return value?.constructor === Object ? recordReads(value, reads) : value
    },
  })
}
