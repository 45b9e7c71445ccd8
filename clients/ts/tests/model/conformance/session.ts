import {createParser, type StreamEvent} from '../../../src/protocol/parser.js'
import {until} from '../../support/cluster.js'
import {sign} from '../../support/tokens.js'
import type {Claims} from '../broker/token.js'
import type {Target} from './targets.js'

/** The members of a response that the model leaves out, since the client decides nothing by them. */
const IGNORED_MEMBERS = ['title', 'detail', 'parameter', 'traceId']

interface OpenStream {
  /** Records the events up to the first that contains a text, and returns that one. */
  readUntil(text: string): Promise<StreamEvent>
  readToEnd(): Promise<void>
  close(): Promise<unknown>
}

/** Talks HTTP to a broker, and records its responses without what differs between any two nodes. */
export class Session {
  readonly target: Target
  readonly transcript: string[] = []
  /** The cursor of each message that `publish` has sent. */
  readonly cursors: string[] = []
  /** For each of those messages, a cluster time between it and the next. */
  readonly times: string[] = []
  #token = sign({subscribe: ['**'], publish: ['**'], presence: ['*']} as Claims['repl'])
  #lastPoll = {id: '', next: ''}

  constructor(target: Target) {
    this.target = target
  }

  signIn(permissions: Claims['repl'], seconds = 600): void {
    this.#token = sign(permissions, {seconds})
  }

  useToken(token: string): void {
    this.#token = token
  }

  async request(path: string, init?: RequestInit): Promise<unknown> {
    const response = await this.#fetch(path, init)
    const body: unknown = await response.json()
    this.#record(`${path}: ${response.status}`, body)
    return body
  }

  async publish(...topics: string[]): Promise<void> {
    const init = {method: 'POST', headers: {'Content-Type': 'application/json'}, body: '{"value":1}'}
    for (const topic of topics) {
      const {id} = (await this.request(`/topics/${topic}`, init)) as {id: string}
      this.cursors.push(id)
      this.times.push(await this.#nextTime())
    }
  }

  /** Records what a stream sends before it is live. */
  async replay(query: string): Promise<void> {
    const stream = await this.open(query)
    await stream.readUntil('repl.ready')
    await stream.close()
  }

  /** Continues the previous poll, if there was one. */
  async poll(query: string, waitMs: number): Promise<void> {
    const {id, next} = this.#lastPoll
    const stream = await this.open(`${query}&wait=${waitMs}ms&poll=${next}`, id ? {'Last-Event-ID': id} : {})
    const last = await stream.readUntil('repl.poll')
    this.#lastPoll = {id: last.id, ...(JSON.parse(last.data) as {next: string})}
    await stream.readToEnd()
  }

  async open(query: string, headers = {}): Promise<OpenStream> {
    const response = await this.#fetch(`/sse?${query}`, {headers})
    const head = {type: response.headers.get('Content-Type'), time: response.headers.get('Repl-Time')}
    this.#record(`/sse?${query}: ${response.status}`, head)

    const events = this.#recordEvents(response)
    return {
      async readUntil(text) {
        for (;;) {
          const {done, value} = await events.next()
          if (done) throw new Error(`/sse?${query} has ended without ${text}`)
          if (value.type === text || value.data.includes(text)) return value
        }
      },
      async readToEnd() {
        for await (const _event of events);
      },
      close: () => events.return(),
    }
  }

  async *#recordEvents({body}: Response): AsyncGenerator<StreamEvent, void> {
    const events: StreamEvent[] = []
    const parse = createParser({event: (event) => events.push(event), retry: () => {}})
    for await (const chunk of body as unknown as AsyncIterable<Uint8Array>) {
      parse(chunk)
      for (const event of events.splice(0)) {
        this.#record(`  ${event.type} ${event.id}`, JSON.parse(event.data))
        yield event
      }
    }
  }

  /** Waits until the cluster's clock has advanced, and returns its time. */
  async #nextTime(): Promise<string> {
    const readTime = async (): Promise<string> => {
      const response = await this.#fetch('/sse?topic=clock&wait=0ms')
      await response.text()
      return `${response.headers.get('Repl-Time')}`
    }
    const before = await readTime()
    await until('a later cluster time', async () => (await readTime()) > before)
    return readTime()
  }

  #fetch(path: string, init: RequestInit = {}): Promise<Response> {
    return fetch(this.target.url + path, {...init, headers: {...init.headers, Authorization: `Bearer ${this.#token}`}})
  }

  #record(heading: string, body: unknown): void {
    const line = `${heading} ${JSON.stringify(body, withSortedMembers)}`
      .replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, 'TIME')
      .replace(/\b\w{8}-(?=\d)/g, 'EPOCH-')
      .replace(/(poll=|"next":")\d+/, '$1SERIES')
    this.transcript.push(line)
  }
}

function withSortedMembers(name: string, value: unknown): unknown {
  if (IGNORED_MEMBERS.includes(name)) return undefined
  const isObject = typeof value === 'object' && value !== null && !Array.isArray(value)
  return isObject ? Object.fromEntries(Object.entries(value).sort()) : value
}
