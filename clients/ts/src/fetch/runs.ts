import {ReplError} from '../error.js'
import {randomKey} from '../random.js'
import {fetchAndResume} from './resuming-fetch.js'
import {SILENCE_MS_MAX} from './route.js'

/** The slowest upload that a request's timeout allows for: 32 kbit/s. */
const UPLOAD_BYTES_PER_MS_MIN = 4

/**
 * How long after its first attempt a request may be repeated. A device that wakes from sleep must not repeat it after
 * the route has forgotten the run.
 */
const REPEAT_MS_MAX = 10 * 60_000

/** Options of {@link createRuns}. */
export interface RunsOptions<Snapshot> {
  /** Returns what `rejoin` needs to restore the chat. It is called as a run starts. Default: the JSON request body. */
  readonly snapshot?: (() => Snapshot) | undefined
  /** Where the last run is saved, under the key `repl.run:<url>`. Default: `sessionStorage`, where it exists. */
  readonly storage?: Pick<Storage, 'getItem' | 'setItem'> | undefined
}

/** The runs of one chat, as its page sees them. The functions don't depend on `this`. */
export interface Runs<Snapshot = unknown> {
  /**
   * The `fetch` for the framework's client. It ignores the request's URL. A `POST` starts a new run at `<url>/<id>`,
   * and a `GET` reads the last run. Both continue through faults, like {@link resumingFetch}.
   */
  readonly fetch: (input: RequestInfo | URL, init?: RequestInit) => Promise<Response>
  /**
   * Continues the last run after a reload. `repeat` restores the chat from the snapshot, and makes the framework send
   * a request. That request only reads the run, from its start. Without a saved run, or after an earlier request or
   * `rejoin`, nothing happens.
   */
  readonly rejoin: (repeat: (snapshot: Snapshot) => unknown) => Promise<void>
  /** Returns the snapshot of the last run, for a framework that rejoins by itself, with `GET`. */
  readonly saved: () => Snapshot | undefined
  /**
   * Calls a tool of the page, unless it has returned for this tool call before a reload. Returns its result, which must
   * be JSON.
   */
  readonly once: <Result>(toolCallId: string, tool: () => Result | Promise<Result>) => Promise<Result>
  /**
   * Stops the last run, with a `POST` to `<url>/<id>/stop` that is repeated until the route responds.
   *
   * @throws {ReplError} `stop-rejected`: the route has answered with an error.
   * @throws {UnavailableError} `unreachable`
   */
  readonly stop: () => Promise<void>
}

/** What a reload must not lose. */
interface SavedRun {
  readonly id: string
  /** The snapshot as JSON, which the framework can't change. */
  readonly snapshot: string
  /** The results of the page's tools. */
  readonly results: {readonly toolCallId: string; readonly value: unknown}[]
}

/**
 * Connects a chat of any agent framework to the routes at `url`, which use `runOf`. Each request of the framework is
 * one run: a question, the continuation after a tool or an approval, or a regenerated answer.
 */
export function createRuns<Snapshot = unknown>(url: string, options: RunsOptions<Snapshot> = {}): Runs<Snapshot> {
  const key = `repl.run:${url}`
  // The storage is looked up late, since a server may render the page's modules.
  const storage = (): RunsOptions<Snapshot>['storage'] => options.storage ?? globalThis.sessionStorage
  let run: SavedRun | undefined
  let isRejoining = false
  /** The headers and credentials of the last request, which a stop needs too. */
  let access: RequestInit = {}

  const load = (): SavedRun | undefined => JSON.parse(storage()?.getItem(key) ?? 'null') ?? undefined
  const save = (saved: SavedRun): void => storage()?.setItem(key, JSON.stringify(saved))

  const send = (path: string, init: RequestInit, bodyBytes = 0): Promise<Response> =>
    fetchAndResume(url.replace(/\/?(?=[?#]|$)/, `/${path}`), init, {
      responseMsMax: SILENCE_MS_MAX + bodyBytes / UPLOAD_BYTES_PER_MS_MIN,
      statusFailuresMax: Infinity,
      repeatMsMax: REPEAT_MS_MAX,
      // A framework that sees ids reconnects by repeating its `POST`, which would start another run.
      hidesIds: true,
    })

  return {
    async fetch(input, init) {
      const request = new Request(input, init)
      const signal = init?.signal ?? request.signal
      const isRead = isRejoining || request.method === 'GET'
      isRejoining = false
      access = {headers: request.headers, credentials: request.credentials}

      if (isRead) {
        run ??= load()
        return run ? send(run.id, {...access, signal}) : new Response(null, {status: 204})
      }

      const body = await request.arrayBuffer()
      const snapshot = options.snapshot ? JSON.stringify(options.snapshot() ?? null) : new TextDecoder().decode(body)
      const next = {id: randomKey(), snapshot, results: []}
      save(next)
      run = next
      return send(run.id, {...access, signal, method: 'POST', body}, body.byteLength)
    },

    async rejoin(repeat) {
      if (run) return
      run = load()
      if (!run) return

      isRejoining = true
      try {
        await repeat(JSON.parse(run.snapshot) as Snapshot)
      } catch (error) {
        isRejoining = false
        throw error
      }
    },

    saved() {
      const snapshot = load()?.snapshot
      return snapshot ? (JSON.parse(snapshot) as Snapshot) : undefined
    },

    async once<Result>(toolCallId: string, tool: () => Result | Promise<Result>): Promise<Result> {
      const caller = run
      const saved = caller?.results.find((result) => result.toolCallId === toolCallId)
      if (saved) return saved.value as Result

      const value = await tool()
      if (caller && caller === run) {
        caller.results.push({toolCallId, value})
        save(caller)
      }
      return value
    },

    async stop() {
      if (!run) return
      const response = await send(`${run.id}/stop`, {...access, method: 'POST'})
      if (!response.ok) throw new ReplError('stop-rejected', `status ${response.status}`)
    },
  }
}
