import type {Client, RefusedError} from '../index.js'
import {watchRows, type RowSource} from '../rows.js'
import {createListeners} from './listeners.js'
import type {Store} from './use-store.js'

/** Immutable: React compares it by identity. */
export interface RowState<Row> {
  /** Absent before the first load, and after a refusal. */
  readonly rows?: readonly Row[]
  readonly loadError?: unknown
  readonly error?: RefusedError
}

const EMPTY = {}

/** The rows of one list. */
export function createRowStore<Row>(client: Client, topic: string, source: RowSource<Row>): Store<RowState<Row>> {
  let view: RowState<Row> = EMPTY
  /** Rows that the view lacks. They are copied once for each render, not for each change. */
  let changed: ReadonlyMap<string, Row> | undefined

  const change = (next: RowState<Row>): void => {
    view = next
    listeners.changed()
  }

  const listeners = createListeners(() =>
    watchRows(client, topic, {
      key: source.key,
      async load(signal) {
        const rows = await source.load(signal)
        if (view.loadError) change({...view, loadError: undefined})
        return rows
      },
      onChange(rows) {
        changed = rows
        listeners.changed()
      },
      onLoadError: (loadError) => change({...view, loadError}),
      onError(error) {
        changed = undefined
        change({error: error as RefusedError})
      },
    }),
  )

  return {
    subscribe: listeners.subscribe,
    snapshot() {
      if (changed) view = {rows: [...changed.values()], loadError: view.loadError}
      changed = undefined
      return view
    },
    serverSnapshot: () => EMPTY,
    // A load that is under way may bring the previous user's rows, too.
    hasData: () => true,
  }
}
