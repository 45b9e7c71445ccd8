import type {Acknowledgement, Clock} from '../../../src/index.js'
import {includes, isPattern, narrow, RETENTION} from '../topics.js'
import {problemOf, sendJson, sendProblem, STREAM_HEADERS, type HttpRequest, type HttpResponse} from './http.js'
import {Log, type Content} from './log.js'
import {Presence} from './presence.js'
import {Stream} from './stream.js'
import {decodeToken, type Claims} from './token.js'

const CHECK_EVENT = 'event: repl.check\ndata: {}\n\n'

/** A stream that got 403, because a token didn't allow this topic, pattern or user. */
export interface Rejection {
  readonly name: string
  readonly tokenId: string
}

/** A node in memory. conformance.test.ts compares its responses with those of a real one. */
export class Broker {
  readonly clock: Clock
  log = new Log(1)
  /** The logs of all epochs. */
  readonly logs = [this.log]
  presence = new Presence()
  readonly streams = new Set<Stream>()
  /** When a stream that selected a topic by name has last ended. */
  readonly leftAt = new Map<string, number>()
  readonly rejections: Rejection[] = []
  /** Until this time, it accepts neither publishes nor new streams. */
  unavailableUntil = 0

  constructor(clock: Clock) {
    this.clock = clock
  }

  handle(request: HttpRequest, response: HttpResponse): void {
    const {pathname, search} = request.url
    if (pathname === '/livez') return sendJson(response, 200, {status: 'alive'})
    if (pathname === '/readyz') return sendJson(response, 200, {status: 'ready'})
    if (search === '?check=buffering') return this.#serveBufferingCheck(response)

    const {authorization} = request.headers
    if (!authorization) return sendProblem(response, 401, 'unauthenticated')
    const claims = decodeToken(authorization)
    if (!claims) return sendProblem(response, 401, 'invalid-token', {reason: 'malformed'})
    if (claims.exp * 1_000 <= this.clock.date()) {
      return sendProblem(response, 401, 'invalid-token', {reason: 'expired'})
    }

    if (pathname === '/sse') return this.#serveStream(request, claims, response)
    if (pathname === '/cursor') return sendJson(response, 200, {cursor: this.log.cursor()})
    if (pathname === '/cluster') return sendJson(response, 200, {nodes: []})
    if (pathname === '/publishes') return this.#servePublishes(request, claims, response)
    if (request.method === 'POST' && pathname.startsWith('/topics/'))
      return this.#servePublish(request, claims, response)
    if (pathname.startsWith('/topics/')) return this.#serveRetention(request, claims, response)
    throw new Error(`the model's broker has no route for ${request.method} ${pathname}`)
  }

  /** The log of a cursor's epoch. */
  logOf(cursor: string): Log {
    return this.logs.find(({epoch}) => cursor.startsWith(epoch)) as Log
  }

  /** For how long no stream has selected a topic by name, which is what makes a user its member. */
  msWithoutStream(topic: string): number {
    if ([...this.streams].some(({topics}) => topics.includes(topic))) return 0
    return this.clock.now() - (this.leftAt.get(topic) ?? -Infinity)
  }

  publish(topic: string, content: Content): Acknowledgement {
    const {log} = this
    const original = log.topics.get(topic)?.find(({key}) => key !== undefined && key === content.key)
    if (original) return {id: log.cursor(original.position), seq: original.seq, repeated: true}

    const entry = log.append(topic, content, this.clock.date())
    for (const stream of this.streams) stream.sendMessage(entry)
    return {id: log.cursor(), seq: entry.seq, repeated: false}
  }

  delete(topic: string): void {
    if (!this.log.topics.has(topic)) return
    this.log.delete(topic)
    for (const stream of this.streams) stream.sendDeletion(topic)
  }

  toggleMember(topic: string, user: string): void {
    this.presence.toggle(topic, user, new Date(this.clock.date()).toJSON())
    for (const stream of this.streams) stream.sendPresence()
  }

  /** Begins a new epoch, from a backup that was taken at a position. */
  restore(position: number): void {
    for (const stream of this.streams) stream.end()
    this.log = this.log.restore(position)
    this.logs.push(this.log)
    this.presence = new Presence()
  }

  #serveStream(request: HttpRequest, {repl, jti, exp}: Claims, response: HttpResponse): void {
    const query = request.url.searchParams
    const parameters = ['presence', 'user', 'topic', 'match']
    if (!parameters.some((parameter) => query.has(parameter))) return sendProblem(response, 400, 'invalid-query')

    for (const parameter of parameters) {
      const allowed = (parameter === 'user' ? repl.presence : repl.subscribe) ?? []
      const [name] = query
        .getAll(parameter)
        .filter((name) => narrow(name, allowed).length === 0)
        .sort()
      if (!name) continue

      this.rejections.push({name, tokenId: jti})
      const culprit = isPattern(name) ? {match: name} : {topic: name}
      return sendProblem(response, 403, 'forbidden', parameter === 'user' ? {} : culprit)
    }

    if (this.clock.now() < this.unavailableUntil) {
      response.writeHead(200, STREAM_HEADERS)
      response.write(':\nretry: 1500\n')
      return response.end()
    }
    const names = [...query.getAll('topic'), ...query.getAll('match')].flatMap((name) =>
      narrow(name, repl.subscribe ?? []),
    )
    new Stream(this, names, request, response).open(exp * 1_000 - this.clock.date())
  }

  #publishProblem({repl}: Claims, topic: string): ReturnType<typeof problemOf> | undefined {
    if (!includes(repl.publish ?? [], topic)) {
      return includes(repl.subscribe ?? [], topic) ? problemOf(403, 'forbidden') : problemOf(404, 'topic-not-found')
    }
    return this.clock.now() < this.unavailableUntil ? problemOf(503, 'no-leader') : undefined
  }

  #servePublishes({body}: HttpRequest, claims: Claims, response: HttpResponse): void {
    if (!claims.repl.publish?.length) return sendProblem(response, 403, 'forbidden')

    const results = body.split('\n').map((line) => {
      const {topic, messages} = JSON.parse(line) as {topic: string; messages: Content[]}
      const problem = this.#publishProblem(claims, topic)
      return problem ? {problem} : {messages: messages.map((message) => this.publish(topic, message))}
    })
    sendJson(response, 200, {results})
  }

  #servePublish({url, headers, body}: HttpRequest, claims: Claims, response: HttpResponse): void {
    const topic = decodeURIComponent(url.pathname.slice('/topics/'.length))
    const problem = this.#publishProblem(claims, topic)
    if (problem) return sendJson(response, problem.status, problem)

    if (headers['content-type'] === 'application/x-ndjson') {
      const messages = body.split('\n').map((line) => this.publish(topic, JSON.parse(line) as Content))
      return sendJson(response, messages.every(({repeated}) => repeated) ? 200 : 201, {messages})
    }
    const {id, repeated} = this.publish(topic, {key: headers['idempotency-key'], ...(JSON.parse(body) as Content)})
    sendJson(response, repeated ? 200 : 201, this.log.toJson(this.log.entryAt(id)))
  }

  /** Responds with the only part of a topic's description that the client reads. */
  #serveRetention({url}: HttpRequest, {repl}: Claims, response: HttpResponse): void {
    const topic = decodeURIComponent(url.pathname.slice('/topics/'.length))
    const isVisible = this.log.topics.has(topic) && includes(repl.subscribe ?? [], topic)
    if (!isVisible) return sendProblem(response, 404, 'topic-not-found')
    sendJson(response, 200, {retention: {maxMessages: RETENTION[topic] ?? Number.MAX_SAFE_INTEGER}})
  }

  #serveBufferingCheck(response: HttpResponse): void {
    response.writeHead(200, STREAM_HEADERS)
    response.write(':\n')
    this.clock.after(500, () => response.write(CHECK_EVENT))
    this.clock.after(2_500, () => {
      response.write(CHECK_EVENT)
      response.end()
    })
  }
}
