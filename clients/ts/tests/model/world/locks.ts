type Holder = () => unknown

/** The part of the Web Locks API that tabs use. Shared locks are granted in turn, since the hub releases them at once. */
export class Locks {
  /** For each lock, the functions that grant its requests. The first request holds the lock. */
  readonly #queues = new Map<string, (() => void)[]>()
  readonly #post: (task: () => void) => void

  /** @param post Runs a task after the time that a message between two processes takes. */
  constructor(post: (task: () => void) => void) {
    this.#post = post
  }

  get held(): number {
    return [...this.#queues.values()].filter((queue) => queue.length > 0).length
  }

  request(name: string, ...rest: [Holder] | [LockOptions, Holder]): Promise<void> {
    const [{signal, steal}, holder] = rest.length === 2 ? rest : [{} as LockOptions, rest[0]]
    if (steal) throw new Error('a tab steals the lock, although no tab of the model ever freezes')
    const queue = this.#queues.get(name) ?? []
    this.#queues.set(name, queue)

    return new Promise((resolve, reject) => {
      const hold = async (): Promise<void> => {
        if (signal?.aborted) reject(signal.reason)
        else await holder()
        resolve()
        queue.shift()
        queue[0]?.()
      }
      const grant = (): void => this.#post(() => void hold())
      queue.push(grant)
      if (queue.length === 1) grant()
    })
  }
}
