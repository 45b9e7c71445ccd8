// Filters out repeated reports that a topic was deleted. A deletion doesn't advance the cursor, so the broker reports
// it again on every reconnect until a newer message has moved the cursor past it.
import {isAfter, type Cursor} from '../protocol/cursor.js'

/** The latest deletions that a subscriber or a stream knows of. */
export interface Deletions {
  readonly topics: Set<string>
  /**
   * All of these deletions happened at or before this cursor. While a new connection replays past events, the bound is
   * unknown, and stays unset until the `repl.ready` event ends the replay.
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
