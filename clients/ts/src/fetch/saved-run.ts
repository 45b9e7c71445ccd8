/** What a reload must not lose. */
export interface SavedRun {
  readonly id: string
  /** The snapshot as JSON, which the framework can't change. */
  readonly snapshot: string
  /** The fingerprint of the message that the run continues. */
  readonly lastMessage: string | undefined
  /** The results of the page's tools. */
  readonly results: {readonly toolCallId: string; readonly value: unknown}[]
  /** The text of all events, once the run has ended. It outlasts the run's topic. */
  events?: string | undefined
}

export type RunStorage = Pick<Storage, 'getItem' | 'setItem'>

/** Keeps the last run of one user's chat. A storage that is full or blocked costs only the ability to rejoin. */
export interface RunStore {
  /** Returns the user's run. It erases the run of any other user. */
  load(): SavedRun | undefined
  save(run: SavedRun): void
  /** Saves the changes of a run, unless another one has replaced it. */
  update(run: SavedRun): void
  erase(): void
}

export function createRunStore(url: string, user: string, given: RunStorage | undefined): RunStore {
  const key = `repl.run:${url}`
  // The storage is looked up late, since a server may render the page's modules.
  const storage = (): RunStorage | undefined => given ?? globalThis.sessionStorage
  const write = (entry: object | null): boolean =>
    !!unlessBlocked(() => {
      storage()?.setItem(key, JSON.stringify(entry))
      return true
    })
  const erase = (): void => void write(null)
  const read = (): (SavedRun & {readonly user: string}) | null | undefined =>
    unlessBlocked(() => JSON.parse(storage()?.getItem(key) ?? 'null'))

  const save = (run: SavedRun): void => {
    const isSaved = write({...run, user}) || (!!run.events && write({...run, user, events: undefined}))
    // An older entry would restore a chat that lacks the tool calls of this run.
    if (!isSaved) erase()
  }

  return {
    load() {
      const entry = read()
      if (entry?.user === user) return entry
      if (entry) erase()
      return undefined
    },
    save,
    update(run) {
      if (read()?.id === run.id) save(run)
    },
    erase,
  }
}

/** Uses a storage. Returns `undefined` if it is full, or if the browser denies access to it. */
export function unlessBlocked<T>(use: () => T): T | undefined {
  try {
    return use()
  } catch {
    return undefined
  }
}
