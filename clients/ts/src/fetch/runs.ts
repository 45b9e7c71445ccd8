import {ReplError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {randomKey} from '../basics/random.js'
import {throwIfAborted} from '../basics/signal.js'
import {idText, type Id} from '../server/topic-name.js'
import {approvalRunId, markSent, wasSent} from './approval.js'
import {asksRightAfter, lastMessageOf, parseRequest} from './chat-request.js'
import {record, type Recording} from './recording.js'
import {fetchAndResume} from './resuming-fetch.js'
import {SILENCE_MS_MAX} from './route.js'
import {createRunStore, type SavedRun} from './saved-run.js'

/** The slowest upload that a request's timeout allows for: 32 kbit/s. */
const UPLOAD_BYTES_PER_MS_MIN = 4

/**
 * How long after its first attempt a request may be repeated. A device that wakes from sleep must not repeat it after
 * the route has forgotten the run.
 */
const REPEAT_MS_MAX = 10 * 60_000

const EVENT_STREAM = {'Content-Type': 'text/event-stream'}

/** Options of {@link createRuns}. */
export interface RunsOptions<Snapshot> {
  /** The id of the user who is signed in. A saved run is restored only for the same user, and erased for any other. */
  readonly user: Id
  /** Returns what `rejoin` needs to restore the chat. It is called as a run starts. Default: the JSON request body. */
  readonly snapshot?: (() => Snapshot) | undefined
  /** Where the last run is saved, under the key `repl.run:<url>`. Default: `sessionStorage`, where it exists. */
  readonly storage?: Pick<Storage, 'getItem' | 'setItem'> | undefined
}

/** The runs of one chat, as its page sees them. The functions don't depend on `this`. */
export interface Runs<Snapshot = unknown> {
  /**
   * The `fetch` for the framework's client. It ignores the request's URL. A `POST` starts a new run at `<url>/<id>`,
   * and a `GET` reads the last run. Both continue through faults, like {@link resumingFetch}. Requests that answer the
   * same approval share one run, in any number of tabs.
   *
   * @throws {ReplError} `run-lost`: neither the page nor the broker has the events of the last run, or a question
   * continues a restored chat without them. The model wouldn't learn of that run's tool calls, so start a new chat.
   */
  readonly fetch: (input: RequestInfo | URL, init?: RequestInit) => Promise<Response>
  /**
   * Continues the last run after a reload or a remount. `repeat` restores the chat from the snapshot, and makes the
   * framework send a request. That request only reads the run, from its start. Without a saved run, or while the
   * framework is reading one, nothing happens. Of simultaneous calls, as in React's Strict Mode, only the last counts.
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
   * Stops the last run unless it has ended, with a `POST` to `<url>/<id>/stop` that is repeated until the route
   * responds.
   *
   * @throws {ReplError} `stop-rejected`: the route has answered with an error.
   * @throws {UnavailableError} `unreachable`
   */
  readonly stop: () => Promise<void>
}

/**
 * Connects a chat of any agent framework to the routes at `url`, which use `runOf`. Each request of the framework is
 * one run: a question, the continuation after a tool or an approval, or a regenerated answer.
 *
 * @throws {TypeError} The option `user` is missing.
 */
export function createRuns<Snapshot = unknown>(url: string, options: RunsOptions<Snapshot>): Runs<Snapshot> {
  checkOptions('createRuns', options, ['user', 'snapshot', 'storage'])
  if (options?.user === undefined) throw new TypeError('pass the id of the signed-in user: createRuns(url, {user})')

  const user = idText(options.user)
  const store = createRunStore(url, user, options.storage)
  let run: SavedRun | undefined
  /** The message at which a restored chat ends, until the events of its run arrive. */
  let unanswered: string | undefined
  let rejoinCalls = 0
  /** How many of the framework's next requests come from `rejoin`. */
  let repeats = 0
  /** The framework's request, until its response is over. */
  let active: {readonly signal: AbortSignal} | undefined
  /** Settles when the last `POST` has its run. */
  let preparing: Promise<unknown> | undefined
  /** The headers and credentials of the last request, which a stop needs too. */
  let access: RequestInit = {}

  const send = (path: string, init: RequestInit, bodyBytes = 0): Promise<Response> =>
    fetchAndResume(url.replace(/\/?(?=[?#]|$)/, `/${path}`), init, {
      responseMsMax: SILENCE_MS_MAX + bodyBytes / UPLOAD_BYTES_PER_MS_MIN,
      statusFailuresMax: Infinity,
      repeatMsMax: REPEAT_MS_MAX,
      // A framework that sees ids reconnects by repeating its `POST`, which would start another run.
      hidesIds: true,
    })

  /** Saves a run's events at its end, so that a reload after its topic has expired still restores the whole chat. */
  const follow = (followed: SavedRun, response: Response): Recording => {
    const recording = record(response)
    void recording.text.then((events) => {
      followed.events ??= events
      store.update(followed)
    })
    return recording
  }

  /** Makes a `POST` the last run. Returns that, with the request's body. */
  const prepare = async (request: Request): Promise<{next: SavedRun; body: ArrayBuffer; isApproval: boolean}> => {
    const body = await request.arrayBuffer()
    const text = new TextDecoder().decode(body)
    const chat = parseRequest(text)
    throwIfAborted(request.signal)
    if (unanswered && asksRightAfter(chat, unanswered)) throw runLost()

    const approvalId = approvalRunId(user, chat, run?.id)
    const snapshot = options.snapshot ? JSON.stringify(options.snapshot() ?? null) : text
    run = {id: approvalId ?? randomKey(), snapshot, lastMessage: lastMessageOf(chat), results: []}
    store.save(run)
    unanswered = undefined
    return {next: run, body, isApproval: !!approvalId}
  }

  const start = async (request: Request, init: RequestInit): Promise<Recording> => {
    const prepared = prepare(request)
    preparing = prepared.catch(() => {})
    const {next, body, isApproval} = await prepared
    if (isApproval && wasSent(next.id)) return read(init)

    const response = await send(next.id, {...init, method: 'POST', body}, body.byteLength)
    if (isApproval && response.ok) markSent(next.id)
    return follow(next, response)
  }

  const read = async (init: RequestInit): Promise<Recording> => {
    const last = (run ??= store.load())
    if (!last) return record(new Response(null, {status: 204}))

    unanswered = last.lastMessage
    const copy = last.events === undefined ? undefined : new Response(last.events, {headers: EVENT_STREAM})
    const recording = follow(last, copy ?? (await send(last.id, init)))
    const beginning = await recording.beginning
    if (last !== run) return recording

    if (beginning === 'run') unanswered = undefined
    if (beginning !== 'lost') return recording

    run = undefined
    store.erase()
    throw runLost()
  }

  return {
    async fetch(input, init) {
      const request = new Request(input, init)
      const signal = init?.signal ?? request.signal
      const isRead = repeats > 0 || request.method === 'GET'
      if (repeats > 0) repeats--
      throwIfAborted(signal)

      access = {headers: request.headers, credentials: request.credentials}
      const current = {signal}
      const release = (): void => {
        if (active === current) active = undefined
      }
      active = current

      const opened = isRead ? read({...access, signal}) : start(request, {...access, signal})
      opened.then(({text}) => text).then(release, release)
      return (await opened).response
    },

    async rejoin(repeat) {
      // Strict Mode mounts twice in a row, and `useChat` aborts the request of the first mount.
      const call = ++rejoinCalls
      await Promise.resolve()
      const isReading = active && !active.signal.aborted
      if (call !== rejoinCalls || isReading) return

      run ??= store.load()
      if (!run) return

      repeats++
      try {
        await repeat(JSON.parse(run.snapshot) as Snapshot)
      } catch (error) {
        repeats = 0
        throw error
      }
    },

    saved() {
      const snapshot = store.load()?.snapshot
      return snapshot ? (JSON.parse(snapshot) as Snapshot) : undefined
    },

    async once<Result>(toolCallId: string, tool: () => Result | Promise<Result>): Promise<Result> {
      const caller = run
      const saved = caller?.results.find((result) => result.toolCallId === toolCallId)
      if (saved) return saved.value as Result

      const value = await tool()
      if (caller) {
        caller.results.push({toolCallId, value})
        store.update(caller)
      }
      return value
    },

    async stop() {
      await preparing
      if (!run || run.events !== undefined) return

      const response = await send(`${run.id}/stop`, {...access, method: 'POST'})
      if (!response.ok) throw new ReplError('stop-rejected', `status ${response.status}`)
    },
  }
}

function runLost(): ReplError {
  return new ReplError('run-lost', "the chat's last response is missing: start a new chat")
}
