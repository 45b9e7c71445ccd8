import type {Clock} from '../../../src/index.js'
import {includes} from '../topics.js'
import {STREAM_HEADERS, type HttpRequest, type HttpResponse} from './http.js'
import type {Entry, Log} from './log.js'
import {PresenceWatch, type Presence} from './presence.js'
import {replayAfter, replayTail, withLastMissed} from './replay.js'

const KEEP_ALIVE_MS = 15_000

/** A poll collects events for at least this long. */
const COLLECT_MS = 500

const MOVE_WITHIN_MS = 3_000

/** What a stream needs of its broker. */
export interface StreamHost {
  readonly clock: Clock
  readonly log: Log
  readonly presence: Presence
  readonly streams: Set<Stream>
  readonly leftAt: Map<string, number>
}

/** The response to `GET /sse`: a stream, or with the parameter `wait`, a poll. */
export class Stream {
  readonly #host: StreamHost
  readonly #response: HttpResponse
  readonly #query: URLSearchParams
  readonly #after: string
  readonly #names: readonly string[]
  readonly #watch: PresenceWatch
  readonly #openedAt: number
  readonly #deletionsAtOpening: number
  /** The functions that cancel the timers, by purpose. */
  readonly #timers = new Map<string, () => void>()
  #position = 0
  #hasReportedDeletion = false

  constructor(host: StreamHost, names: readonly string[], {url, headers}: HttpRequest, response: HttpResponse) {
    const query = url.searchParams
    this.#host = host
    this.#response = response
    this.#query = query
    this.#after = headers['last-event-id'] ?? query.get('after') ?? 'now'
    this.#names = names
    this.#watch = new PresenceWatch(host.presence, query)
    this.#openedAt = host.clock.now()
    this.#deletionsAtOpening = host.log.deletions.length
  }

  /** The topics that it selects by name. */
  get topics(): string[] {
    return this.#query.getAll('topic')
  }

  open(tokenLifeMs: number): void {
    const {clock, log, streams} = this.#host
    const wait = this.#query.get('wait')
    streams.add(this)
    this.#response.on('close', () => this.#release())
    this.#response.writeHead(200, {...STREAM_HEADERS, 'repl-time': new Date(clock.date()).toJSON()})
    this.#write(`:\nretry: ${wait ? 200 : 1_500}\n`)

    this.#replayMessages()
    this.#position = log.position
    this.#replayPresence()
    this.#send('repl.ready', {cursor: log.cursor()})

    if (wait) this.#schedule('wait', parseInt(wait), () => this.#completePoll())
    this.#schedule('expiry', tokenLifeMs, () => {
      this.#send('repl.auth', {reason: 'expired'})
      this.end()
    })
  }

  sendMessage(entry: Entry): void {
    if (!includes(this.#names, entry.topic)) return
    this.#position = entry.position
    this.#send(entry.type, this.#host.log.toJson(entry))
    this.#completePollSoon()
  }

  sendDeletion(topic: string): void {
    if (!includes(this.#names, topic)) return
    this.#position = this.#host.log.position
    this.#send('repl.topic', {topic, deleted: true})
    this.#completePollSoon()
  }

  sendPresence(): void {
    for (const event of this.#watch.update()) {
      if (!this.#query.has('wait')) this.#position = this.#host.log.position
      this.#send('repl.presence', event)
      this.#completePollSoon()
    }
  }

  /** Asks the client to reconnect, as for a presence recheck. */
  move(): void {
    if (this.#timers.has('move')) return
    this.#send('repl.move', {nodes: [], withinMs: MOVE_WITHIN_MS})
    this.#schedule('move', MOVE_WITHIN_MS, () => this.end())
    this.#completePollSoon()
  }

  end(): void {
    this.#release()
    this.#response.end()
  }

  /** What the previous poll has passed on to this one. */
  get #previousPoll(): {presenceVersion: number; deletions: number} | undefined {
    const [series, presenceVersion = 0, deletions = 0] = (this.#query.get('poll') ?? '').split('.').map(Number)
    return series ? {presenceVersion, deletions} : undefined
  }

  #replayMessages(): void {
    const {clock, log} = this.#host
    const tail = this.#query.get('tail')
    const {start, gaps, deleted, entries} =
      tail && this.#after === 'now'
        ? replayTail(log, this.#names, Number(tail))
        : replayAfter(log, this.#names, this.#after, clock.date())

    const isDetailed = this.#query.get('gaps') === 'detailed'
    this.#position = start
    for (const gap of gaps) this.#send('repl.gap', isDetailed ? withLastMissed(log, gap) : gap)
    for (const topic of deleted) this.#send('repl.topic', {topic, deleted: true})
    for (const entry of entries) this.sendMessage(entry)

    // Every poll repeats a deletion at its cursor, so only a new one may complete it.
    this.#hasReportedDeletion = deleted.length > 0
    const hasNewDeletion = this.#hasReportedDeletion && this.#previousPoll?.deletions !== this.#deletionsAtOpening
    if (gaps.length > 0 || hasNewDeletion) this.#completePollSoon()
  }

  #replayPresence(): void {
    // Versions are valid only in the epoch of the cursor.
    if (this.#after.startsWith(this.#host.log.epoch)) {
      const previous = this.#previousPoll
      if (previous) this.#watch.resumeAll(previous.presenceVersion)
      else this.#watch.resumeLists(this.#query.get('presenceVersions') ?? '')
    }
    this.sendPresence()
  }

  #completePollSoon(): void {
    if (!this.#query.has('wait')) return
    const leftMs = Math.max(0, this.#openedAt + COLLECT_MS - this.#host.clock.now())
    this.#schedule('collection', leftMs, () => this.#completePoll())
  }

  #completePoll(): void {
    const deletions = this.#hasReportedDeletion ? this.#deletionsAtOpening : 0
    this.#position = this.#host.log.position
    this.#send('repl.poll', {next: `1.${this.#watch.version}.${deletions}`})
    this.end()
  }

  #sendHeartbeat(): void {
    const {log} = this.#host
    if (this.#position === log.position) return this.#write(':\n')
    this.#position = log.position
    this.#send('repl.cursor', {cursor: log.cursor()})
  }

  #send(type: string | undefined, data: object): void {
    const name = type ? `event: ${type}\n` : ''
    this.#write(`${name}id: ${this.#host.log.cursor(this.#position)}\ndata: ${JSON.stringify(data)}\n\n`)
  }

  #write(text: string): void {
    this.#response.write(text)
    this.#schedule('heartbeat', KEEP_ALIVE_MS, () => this.#sendHeartbeat())
  }

  #schedule(purpose: string, ms: number, callback: () => void): void {
    this.#timers.get(purpose)?.()
    this.#timers.set(purpose, this.#host.clock.after(ms, callback))
  }

  #release(): void {
    const {clock, leftAt, streams} = this.#host
    streams.delete(this)
    for (const topic of this.topics) leftAt.set(topic, clock.now())
    for (const cancel of this.#timers.values()) cancel()
  }
}
