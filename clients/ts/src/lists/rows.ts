import {report, runCallback} from '../basics/callbacks.js'
import {stopwatch} from '../basics/clock.js'
import {InvalidValueError, RefusedError, type ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {abortable, onAbort} from '../basics/signal.js'
import type {Client} from '../client/client.js'
import {contextOf} from '../client/internals.js'
import type {Message} from '../protocol/message.js'
import {TRANSACTION_HEADER} from './database-snapshot.js'
import {createRowTable, type Change, type RowSnapshot, type RowTable} from './row-table.js'

/** How long the first load waits for the subscription to open. A quick rejection then saves a needless load. */
const BROKER_WAIT_MS = 200

/**
 * If the subscription takes longer than this to open, the rows are loaded again. The broker may have been down, so the
 * backend may have failed to publish changes.
 */
const SILENCE_MS_MAX = 3_000

/** The timeout of the application's `load` function. */
const LOAD_MS_MAX = 60_000

/** Where the rows of a list come from. */
export interface RowSource<Row> {
  /**
   * Reads all rows that the list shows from your database. It must not read from a cache or a lagging replica. The
   * function is called at the start, after `reload`, and whenever changes may have been missed. If it fails, it is
   * retried. The signal aborts when the result is no longer needed. With an outbox, return a {@link RowSnapshot}.
   */
  readonly load: (
    signal: AbortSignal,
  ) => Iterable<Row> | RowSnapshot<Row> | PromiseLike<Iterable<Row> | RowSnapshot<Row>>
  /**
   * Returns the unique key of a row. Default: the row's `id`. JavaScript rounds numbers above 2^53, so such an id must
   * be sent as a string.
   */
  readonly key?: ((row: Row) => string | number) | undefined
  /**
   * Returns the version of a row, which must increase with each update. Two strings of digits compare as integers. The
   * list ignores a message whose version is lower than that of its current row. A deletion that has a version also
   * blocks the row's updates up to and including that version, until the next load or 10,000 later deletions. Loads,
   * and deletions without a version, always apply. By default, the list shows the row that the broker stored last.
   */
  readonly version?: ((row: Row) => number | string) | undefined
}

/** Options of {@link watchRows}. */
export interface WatchRowsOptions<Row> extends RowSource<Row> {
  /**
   * Called after each load and change, with a map that lists the loaded rows first and then the rows added since. Later
   * changes modify the same map.
   */
  readonly onChange: (rows: ReadonlyMap<string, Row>) => void
  /** Called when `load` has failed and will be retried. Default: a console warning. */
  readonly onLoadError?: (error: unknown) => void
  /**
   * Called when the list stops updating, because the broker rejected the subscription or the topic has ended. Default:
   * the error is reported as uncaught.
   */
  readonly onError?: (error: ReplError) => void
}

/** What {@link watchRows} returns. */
export interface LiveList {
  /**
   * Calls `load` again, for example to show another page or to apply a new filter. A load in progress is aborted, and
   * the current rows stay until the new ones arrive.
   */
  reload(): void
  unsubscribe(): void
}

/**
 * Keeps a list in sync with rows of your database. Your backend must publish the changes of each row to the topic in
 * the order of their commits, unless you pass `version`. Each message contains the whole row. A message of the type
 * `deleted` removes the row from the list, and needs only the fields of the row's key and version. The value `null`
 * reloads the list. Any other value that is not a row also reloads the list, and logs a warning.
 *
 * The function subscribes before it loads the rows, so each change is in the loaded rows, or arrives as a message, or
 * both.
 */
export function watchRows<Row>(
  client: Pick<Client, keyof Client>,
  topic: string,
  options: WatchRowsOptions<Row>,
): LiveList {
  checkOptions('watchRows', options, ['load', 'key', 'version', 'onChange', 'onLoadError', 'onError'])
  const {load, key = idOf, version, onChange, onLoadError = warn, onError = report} = options
  const context = contextOf(client)
  if (!context) throw new TypeError('watchRows needs a client of createClient or createSharedClient')

  const {clock, wakeups, backoffMs, states, closing} = context
  const watch = new AbortController()
  const {signal} = watch

  let table: RowTable<Row> | undefined
  /** The current load. Results of earlier ones are ignored. It stays set during the backoff before the next load. */
  let loading: AbortController | undefined
  /** The changes that have arrived since the current load began. The load's timeout and the backoff bound them. */
  let changes: Change<Row>[] = []
  /** Whether changes may have been missed since the last load began. */
  let isStale = false
  /** The client's count of reconnection attempts when the last load began. A higher count reveals an outage since. */
  let retriesAtLoad: number | undefined
  /** Whether a restored broker is replaying its history, which may be older than the database. */
  let isReplaying = false

  // Keys are compared as strings: a database driver may load a `bigint` as a string, while a trigger publishes a
  // number.
  const keyOf = (row: Row): string => String(exactKey(row, key))

  const show = ({rows}: RowTable<Row>): void => runCallback(() => onChange(rows))

  const receive = (message: Message): void => {
    if (isReplaying) return
    const {type, value, headers} = message as Message<Row>
    if (!hasKey(value, key)) return value === null ? invalidate() : invalidateWithWarning()

    const isDeletion = type === 'deleted'
    const change = {id: keyOf(value), row: value, isDeletion, transaction: headers[TRANSACTION_HEADER]}
    if (loading) changes.push(change)
    if (!table) return

    const visibility = table.apply(change)
    if (visibility === 'later') show(table)
    // A load in progress checks the change against its own snapshot.
    if (visibility === 'unknown' && !loading) invalidate()
  }

  const cancelLoad = (): void => {
    cancelTimer()
    loading?.abort()
    loading = undefined
  }

  const startLoad = async (failures = 0): Promise<void> => {
    cancelLoad()
    const attempt = new AbortController()
    loading = attempt
    // Of several calls in one tick, only the last one loads.
    await Promise.resolve()
    if (loading !== attempt || signal.aborted) return

    isStale = false
    retriesAtLoad = states.retries
    changes = []
    cancelTimer = clock.after(LOAD_MS_MAX, () => attempt.abort(new Error(`no rows within ${LOAD_MS_MAX} ms`)))
    try {
      const loaded = await abortable(attempt.signal, Promise.resolve(load(attempt.signal)))
      if (loading !== attempt) return

      table = createRowTable(loaded, keyOf, version)
      for (const change of changes.splice(0)) {
        if (table.apply(change) === 'unknown') isStale = true
      }
      finishLoad(0)
      show(table)
    } catch (error) {
      if (loading !== attempt) return
      finishLoad(failures + 1)
      runCallback(() => onLoadError(error))
    }
  }

  /** Schedules another load if one is needed. It must run before the callbacks, which may reload or unsubscribe. */
  const finishLoad = (failures: number): void => {
    cancelTimer()
    if (failures || isStale) cancelTimer = wakeups.after(backoffMs(failures), () => void startLoad(failures))
    else loading = undefined
  }

  /** Requests a new load. A load in progress finishes first, or frequent invalidations would never let one complete. */
  const invalidate = (): void => {
    isStale = true
    if (!loading) void startLoad()
  }

  const invalidateWithWarning = (): void => {
    states.warn(`a message in ${topic} is not a row, so the whole list loads again: use another topic for it`)
    invalidate()
  }

  const unsubscribe = (): void => {
    stopListening()
    watch.abort()
    cancelLoad()
  }

  const fail = (error: ReplError): void => {
    unsubscribe()
    onError(error)
  }

  // `onDeleted` isn't needed, since the rows outlive their topic. Unread changes in a deleted topic cause a gap.
  const subscription = client.subscribe(topic, receive, {
    signal,
    onGap({reason}) {
      if (reason === 'epoch') isReplaying = true
      else invalidate()
    },
    onReady() {
      if (isReplaying) invalidate()
      isReplaying = false
    },
    onEnd: () => fail(new RefusedError(409, {code: 'topic-ended', detail: `${topic} has ended, and takes no changes`})),
    onError: (error) => (error instanceof InvalidValueError ? invalidateWithWarning() : fail(error)),
  })
  const stopListening = onAbort(closing.signal, unsubscribe)
  /** Cancels the list's only timer: the wait for the first load, a load's timeout, or the backoff. */
  let cancelTimer = clock.after(BROKER_WAIT_MS, invalidate)

  // Once the subscription is ready, load the rows unless a load has already begun. That load has missed no change,
  // since the subscription covers everything since `subscribe` was called. Repeat it only after signs of an outage,
  // during which the backend may have failed to publish.
  const waitedMs = stopwatch(clock)
  subscription.ready.then(() => {
    if (retriesAtLoad !== states.retries || waitedMs() > SILENCE_MS_MAX) invalidate()
  }, unsubscribe)
  return {reload: () => void startLoad(), unsubscribe}
}

function hasKey<Row>(value: Row, key: (row: Row) => unknown): boolean {
  try {
    return value !== null && exactKey(value, key) !== undefined
  } catch {
    // The value is not a row. If `key` itself is broken, it also throws during the load, which reports the error.
    return false
  }
}

/** Returns a row's key. Throws if the key contains a number that JavaScript has rounded, since rows could share it. */
function exactKey<Row>(row: Row, key: (row: Row) => unknown): unknown {
  const id = key(row)
  const members = Object.values(Object(row))
  // If the key equals a field of the row, check only the key: the row may also hold a harmless, rounded copy of a
  // string id. A computed key may contain any field, so check them all.
  const sources = members.includes(id) ? [id] : [id, ...members]
  if (sources.some((value) => isRoundedIn(String(id), value))) {
    throw new RangeError(`the id ${id} may be rounded: load and publish ids beyond 2^53 as text`)
  }
  return id
}

/** Whether `value` is an integer so large that JavaScript may have rounded it, and `key` contains it as text. */
function isRoundedIn(key: string, value: unknown): boolean {
  if (!Number.isInteger(value) || Number.isSafeInteger(value)) return false
  return key.includes(`${value}`) || key.includes(`${BigInt(value as number)}`)
}

function idOf(row: unknown): string | number {
  const {id} = row as {id?: string | number}
  if (id === undefined) throw new TypeError('a row has no `id`: pass `key`')
  return id
}

function warn(error: unknown): void {
  console.warn("repl: can't load the rows, still trying", error)
}
