import type {StreamEvent} from '../protocol/parser.js'

/** Recognizes the events of earlier connections, whether a route resumes or replays from the start. */
export interface Deduplicator {
  /** The id after which a new connection should continue, or `''` if the events have no ids. */
  lastEventId(): string
  /** Returns a function that takes each event of a new connection, and tells whether it is new. */
  connect(): (event: StreamEvent) => boolean
}

export function createDeduplicator(): Deduplicator {
  let first: StreamEvent | undefined
  let count = 0
  let lastEventId = ''
  /** How many events have followed the one that set `lastEventId`. A route that resumes sends them again. */
  let countAfterId = 0

  const record = (event: StreamEvent): void => {
    first ??= event
    count++
    countAfterId++
    if (event.id && event.id !== lastEventId) {
      lastEventId = event.id
      countAfterId = 0
    }
  }

  return {
    lastEventId: () => lastEventId,
    connect() {
      let duplicatesLeft: number | undefined
      return (event) => {
        const isFromStart = event.id === first?.id && event.data === first.data
        duplicatesLeft ??= isFromStart ? count : countAfterId
        if (duplicatesLeft > 0) {
          duplicatesLeft--
          return false
        }

        record(event)
        return true
      }
    },
  }
}
