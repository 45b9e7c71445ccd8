/** How long chunks are collected by default. Without a delay, nearly every chunk would need its own request. */
const LINGER_MS = 30

/**
 * Many writers collect for longer: 1 ms for every five of them, up to this limit. Fewer requests then carry their
 * tokens, which saves CPU time in the process and in the node.
 */
const EXTRA_MS_MAX = 20
const WRITERS_PER_EXTRA_MS = 5

/** The writers of a client that are collecting chunks, by their option `lingerMs`. */
export type Lingerers = Map<number | undefined, Set<Linger>>

/** A writer's wait for more chunks. */
export interface Linger {
  readonly over: Promise<void>
  /** Whether the writer has no more chunks, and waits only to join the request of others. */
  isDone: boolean
  /** Ends the wait now. */
  end(): void
  /** Records that no more chunks will come. Only the short default wait goes on, while others expect chunks. */
  hurry(): void
}

/**
 * Waits for more chunks. All writers with the same `lingerMs` continue when the first of them has waited that long, so
 * that their batches are combined into one request.
 */
export function linger(lingerers: Lingerers, lingerMs: number | undefined): Linger {
  const waiting = lingerers.get(lingerMs) ?? new Set()
  lingerers.set(lingerMs, waiting)
  const isDefault = lingerMs === undefined
  const endAll = (): void => waiting.forEach(({end}) => end())

  let timer = setTimeout(() => {
    const extraMs = isDefault ? Math.min(Math.floor(waiting.size / WRITERS_PER_EXTRA_MS), EXTRA_MS_MAX) : 0
    if (extraMs > 0) timer = setTimeout(endAll, extraMs)
    else endAll()
  }, lingerMs ?? LINGER_MS)

  let resolve: () => void
  const wait: Linger = {
    over: new Promise((settle) => (resolve = settle)),
    isDone: false,
    end() {
      clearTimeout(timer)
      const wasLast = waiting.delete(wait) && waiting.size === 0
      if (wasLast) lingerers.delete(lingerMs)
      resolve()
    },
    hurry() {
      wait.isDone = true
      if (!isDefault) return wait.end()
      for (const other of waiting) if (!other.isDone) return
      endAll()
    },
  }
  waiting.add(wait)
  return wait
}
