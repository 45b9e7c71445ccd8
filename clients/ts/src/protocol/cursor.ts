/**
 * A position in the cluster's global message order. A cursor is opaque: store it or pass it back unchanged. You can use
 * it to resume any set of topics on any node.
 */
export type Cursor = string

/** Whether a text has the form of a cursor. The broker's `after` parameter also accepts other texts, such as times. */
export function isCursor(text: string): boolean {
  return /^[0-9a-hjkmnp-tv-z]{8}-(0|[1-9]\d{0,17})$/.test(text)
}

/** Whether two cursors share an epoch. Rebuilding a cluster from a backup or a surviving node starts a new one. */
export function isSameEpoch(one: Cursor, other: Cursor): boolean {
  return one.slice(0, one.lastIndexOf('-')) === other.slice(0, other.lastIndexOf('-'))
}

/**
 * Whether a message at `id` comes after `cursor`. This is the only module that looks into cursors: subscriptions on
 * one stream must know which of them has seen more. Cursors of different epochs, or of an unknown form, have no
 * order; the message then counts as new, since a duplicate is better than a loss.
 */
export function isAfter(id: Cursor, cursor: Cursor): boolean {
  if (!isSameEpoch(id, cursor)) return true
  // Compares digits as text, since they may exceed a number's precision. There are no leading zeros, so longer is
  // larger.
  return id.length === cursor.length ? id > cursor : id.length > cursor.length
}

/** The cursor from which reading resumes with the message at `id`. */
export function cursorBefore(id: Cursor): Cursor {
  return id.replace(/\d+$/, (position) => `${BigInt(position) - 1n}`)
}

/**
 * Turns an id of a stream of the latest values into that of a reader without values. All topics are then sent again, but
 * not by a node that lags behind the id.
 */
export function withoutValues(id: Cursor): Cursor {
  return id.replace(/-(\d+).*/, '-$1.$1')
}

/** A message's cursor and creation time. The time is missing in the acknowledgements of a batch. */
export interface Place {
  readonly id: Cursor
  readonly createdAt?: string | undefined
}

/**
 * Whether a message comes after another. A later creation time also counts, because a node that was restored from an
 * old copy of its disk gives new messages cursors that were already used.
 */
export function isNewer(message: Place, other: Place | undefined): boolean {
  // A comparison with a missing time is false.
  return !other || isAfter(message.id, other.id) || (message.createdAt as string) > (other.createdAt as string)
}

/** The oldest of some cursors, if there is any. */
export function oldestOf(cursors: readonly (Cursor | undefined)[]): Cursor | undefined {
  let oldest: Cursor | undefined
  for (const cursor of cursors) {
    if (cursor && (!oldest || isAfter(oldest, cursor))) oldest = cursor
  }
  return oldest
}
