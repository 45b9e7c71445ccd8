/** How long chunks are collected by default. Without a delay, nearly every chunk would need its own request. */
const LINGER_MS = 30

/**
 * Many writers collect for longer: 1 ms for every five of them, up to this limit. With 100 responses, that saves the
 * process and the node a quarter of their CPU time.
 */
const EXTRA_MS_MAX = 20
const WRITERS_PER_EXTRA_MS = 5

/** The writers of a client that are collecting chunks, by their option `lingerMs`. Each has a function that wakes it. */
export type Lingerers = Map<number | undefined, Set<() => void>>

/** A writer's wait for more chunks. */
export interface Linger {
  readonly over: Promise<void>
  /** Ends the wait now, also for the other writers. */
  end(): void
  /** Ends the wait now, unless it is the short default one, and lets this writer share the request of others. */
  hurry(): void
}

/**
 * Waits for more chunks. All writers with the same `lingerMs` continue when the first of them does, so that their
 * batches share a request. Each has a timer of its own, since a Cloudflare Worker cancels a finished request's timers.
 */
export function linger(lingerers: Lingerers, lingerMs: number | undefined): Linger {
  const waiting = lingerers.get(lingerMs) ?? new Set()
  lingerers.set(lingerMs, waiting)
  const isDefault = lingerMs === undefined

  const end = (): void => {
    if (lingerers.get(lingerMs) === waiting) lingerers.delete(lingerMs)
    for (const wake of waiting) wake()
    waiting.clear()
  }

  let timer = setTimeout(() => {
    const extraMs = isDefault ? Math.min(Math.floor(waiting.size / WRITERS_PER_EXTRA_MS), EXTRA_MS_MAX) : 0
    if (extraMs > 0) timer = setTimeout(end, extraMs)
    else end()
  }, lingerMs ?? LINGER_MS)

  const over = new Promise<void>((resolve) => {
    waiting.add(() => {
      clearTimeout(timer)
      resolve()
    })
  })

  const hurry = (): void => {
    if (waiting.size === 1 || !isDefault) end()
  }
  return {over, end, hurry}
}
