import type {Client} from './client.js'
import {InvalidValueError, RefusedError, type ReplError} from './error.js'
import {internals} from './internals.js'
import type {Message} from './message.js'
import {abortable, sleep} from './signal.js'
import {report, runCallback} from './subscriber.js'

/** How long the first load waits for the subscription. A load that begins without it has to be repeated. */
const BROKER_WAIT_MS = 200

/** A load that takes longer has failed. */
const LOAD_MS_MAX = 60_000

/** Where the rows of a list come from. */
export interface RowSource<Row> {
  /**
   * Reads all rows from your database. It must not read from a cache or a lagging replica. The function is called at
   * the start, and whenever changes may have been missed. If it fails, it is retried.
   */
  readonly load: (signal: AbortSignal) => Iterable<Row> | PromiseLike<Iterable<Row>>
  /**
   * Returns the unique key of a row. Default: the row's `id`. JavaScript rounds numbers above 2^53, so such an id must
   * be sent as a string.
   */
  readonly key?: ((row: Row) => string | number) | undefined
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

/**
 * Keeps a list in sync with rows of your database. Your backend must publish the changes of each row to the topic in
 * the order of their commits. Each message contains the whole row. A message of the type `deleted` removes the row from
 * the list, and needs only the fields of the row's key. The value `null` reloads the list. Any other value that is not
 * a row also reloads the list, and logs a warning.
 *
 * The function subscribes before it loads the rows, so each change is in the loaded rows, or arrives as a message, or
 * both.
 */
export function watchRows<Row>(
  client: Pick<Client, keyof Client>,
  topic: string,
  {load, key = idOf, onChange, onLoadError = warn, onError = report}: WatchRowsOptions<Row>,
): {unsubscribe(): void} {
  const [context] = internals.get(client.onState) ?? []
  if (!context) throw new TypeError('watchRows needs a client of createClient or createSharedClient')
  const {clock, backoffMs, states} = context
  const watch = new AbortController()
  const {signal} = watch
  let rows: Map<string, Row> | undefined
  /** The current load, and each row's last change since it began. */
  let loading: {abort: AbortController; changes: Map<string, Message>} | undefined
  /** Whether changes may have been missed since the last load began. */
  let isStale = false

  // Drivers load a `bigint` as a string, where a trigger publishes a number.
  const keyOf = (row: Row): string => String(exactKey(row, key))

  const apply = (list: Map<string, Row>, changes: Iterable<Message>): void => {
    for (const {type, value} of changes as Iterable<Message<Row>>) {
      if (type === 'deleted') list.delete(keyOf(value))
      else list.set(keyOf(value), value)
    }
    if (!signal.aborted) runCallback(() => onChange(list))
  }

  const receive = (message: Message): void => {
    if (!hasKey(message.value as Row, key)) return message.value === null ? reload() : reloadWithWarning()
    loading?.changes.set(keyOf(message.value as Row), message)
    if (rows) apply(rows, [message])
  }

  const loadOnce = async (): Promise<void> => {
    loading = {abort: new AbortController(), changes: new Map()}
    const {abort, changes} = loading
    const result = abortable(abort.signal, Promise.resolve(load(abort.signal)))
    const cancelTimeout = clock.after(LOAD_MS_MAX, () => abort.abort(new Error(`no rows within ${LOAD_MS_MAX} ms`)))
    const loaded = await result.finally(cancelTimeout)
    rows = new Map([...loaded].map((row) => [keyOf(row), row]))
    apply(rows, changes.values())
  }

  const loadWhileStale = async (): Promise<void> => {
    for (let failures = 0; isStale && !signal.aborted && states.state.kind !== 'closed';) {
      isStale = false
      try {
        await loadOnce()
        failures = 0
      } catch (error) {
        isStale = true
        failures++
        if (!signal.aborted) runCallback(() => onLoadError(error))
      }
      if (isStale) await sleep(clock, backoffMs(failures), signal).catch(() => {})
    }
    loading = undefined
  }

  const reload = (): void => {
    cancelWait()
    isStale = true
    if (!loading) void loadWhileStale()
  }

  const reloadWithWarning = (): void => {
    states.warn(`a message in ${topic} is not a row, so the whole list loads again: use another topic for it`)
    reload()
  }

  const unsubscribe = (): void => {
    cancelWait()
    watch.abort()
    loading?.abort.abort()
  }

  const fail = (error: ReplError): void => {
    unsubscribe()
    onError(error)
  }

  // An expired topic says nothing about the rows. If it had changes that were not read, there is a gap.
  const subscription = client.subscribe(topic, receive, {
    signal,
    onGap: reload,
    onEnd: () => fail(new RefusedError(409, {code: 'topic-ended', detail: `${topic} has ended, and takes no changes`})),
    onError: (error) => (error instanceof InvalidValueError ? reloadWithWarning() : fail(error)),
  })
  const cancelWait = clock.after(BROKER_WAIT_MS, reload)
  subscription.ready.then(reload, unsubscribe)
  return {unsubscribe}
}

function hasKey<Row>(value: Row, key: (row: Row) => unknown): boolean {
  try {
    return value !== null && exactKey(value, key) !== undefined
  } catch {
    // If `key` throws for the rows too, the load reports it.
    return false
  }
}

/** Throws if the key is a rounded number, or is made of a member that is one. Rows would share it. */
function exactKey<Row>(row: Row, key: (row: Row) => unknown): unknown {
  const id = key(row)
  const members = Object.values(Object(row))
  // A row may have its id twice, as text and as a number.
  const sources = members.includes(id) ? [id] : [id, ...members]
  if (sources.some((value) => isRoundedIn(String(id), value)))
    throw new RangeError(`the id ${id} may be rounded: load and publish ids beyond 2^53 as text`)
  return id
}

/** Whether a key has the digits of a number that is too large to be exact. */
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
