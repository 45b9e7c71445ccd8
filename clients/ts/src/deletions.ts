// A deletion has no position of its own, so the broker repeats it to every connection that resumes from the last
// message before it. On a quiet cluster, that is every connection.
import {isAfter, type Cursor} from './cursor.js'

/** The latest deletions that a subscriber or a stream knows of. */
export interface Deletions {
  readonly topics: Set<string>
  /**
   * All of these deletions happened at or before this cursor. For replayed deletions, it is unset until `repl.ready`.
   */
  upTo?: Cursor | undefined
}

/** Records the deletion that an event at `id` reports. Returns `false` if a new connection only repeats it. */
export function recordDeletion(holder: {deletions?: Deletions}, topic: string, id: Cursor, isReplay: boolean): boolean {
  if (!mayRepeat(holder.deletions, id)) holder.deletions = {topics: new Set()}
  if (isReplay && holder.deletions.topics.has(topic)) return false

  holder.deletions.topics.add(topic)
  holder.deletions.upTo = isReplay ? undefined : id
  return true
}

/** Whether a connection that resumes from the cursor may report these deletions again. */
export function mayRepeat(deletions: Deletions | undefined, cursor: Cursor = ''): deletions is Deletions {
  return !!deletions && !(deletions.upTo && isAfter(cursor, deletions.upTo))
}
