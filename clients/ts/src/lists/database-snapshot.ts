// Which transactions of PostgreSQL a load has seen. docs/outbox.md has the SQL that writes both formats.
//
// Transaction ids mean nothing on another server, and a restored server or a promoted standby uses some of them again.
// The snapshot of a standby omits the running transactions, so it would hide their changes.
// Both formats therefore begin with the time at which their server started, which is only compared for equality.

/** The header that names the transaction of a change, as `SERVER/ID`. */
export const TRANSACTION_HEADER = 'repl.transaction'

/** Whether a load includes a transaction. That is `unknown` if the two ran on different servers. */
export type Visibility = 'included' | 'later' | 'unknown'

/** Parses `SERVER/XMIN:XMAX:RUNNING,…`, and returns a function that looks up the header of a change. */
export function parseSnapshot(text: string): (transaction: string) => Visibility {
  const [, server, xmax, list = ''] = /^(.+)\/\d+:(\d+):([\d,]*)$/.exec(text) ?? []
  if (!server) throw new TypeError(`load must return rows, or {rows, snapshot}, but the snapshot is ${text}`)
  const running = new Set(list.split(','))

  return (transaction) => {
    const [, writer, id = ''] = /^(.+)\/(\d+)$/.exec(transaction) ?? []
    if (writer !== server) return 'unknown'
    return Number(id) < Number(xmax) && !running.has(id) ? 'included' : 'later'
  }
}
