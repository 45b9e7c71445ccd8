// Combines the batches of different topics that are ready in the same tick into one request.
//
// Only a batch's first attempt is combined. Whatever that doesn't store goes to its topic's own route, with the same
// keys. Retries, tokens and errors are therefore those of separate requests, and no topic waits for another's retries.
import {stopwatch} from '../basics/clock.js'
import {ReplError, UnavailableError} from '../basics/error.js'
import {COMBINED_BYTES_MAX, COMBINING_PAUSE_MS_MAX, COMBINING_PAUSE_MS_MIN} from '../basics/limits.js'
import {onAbort} from '../basics/signal.js'
import {utf8Length} from '../basics/utf8.js'
import type {Acknowledgement} from '../protocol/message.js'
import {foreign, send, statusError, type Origin, type Request} from '../requests/http.js'
import {isAboutToken} from '../requests/policy.js'
import {request, type Attempts} from '../requests/request.js'
import type {RequestContext} from '../requests/request-context.js'
import {userOf} from '../requests/token.js'
import {BATCH_LINES_MAX} from './outgoing-message.js'
import {withKey, type Outgoing, type Resend, type SendCombined} from './queue.js'

/** A topic's batch, which becomes one line of a combined request. */
interface Offer {
  readonly topic: string
  readonly messages: readonly Outgoing[]
  /** The batch as JSON. It is set once there is another batch, so that a lone publish doesn't pay for it. */
  line?: string
  /** Whether all messages are still to be sent, and may be sent as this user. */
  isValidFor(user: string): boolean
  /** Receives the acknowledgements, or how to continue on the topic's route. Only the first call counts. */
  settle(outcome: Acknowledgement[] | Resend): void
}

/** A client's next combined request, and its backoff from combining. */
interface Combining {
  /** The group that the batches of this tick join. */
  collecting?: Group | undefined
  /** The exponent of the backoff: how often combining has paused since a combined request last worked. */
  pauses: number
  pausedUntil: number
}

/** The batches of one request. */
interface Group {
  readonly offers: Offer[]
  /** Is set with the request, and aborts it when all batches have been withdrawn. */
  abort?: AbortController
  withdrawn: number
  messages: number
  /** The size of the body. It is 0 until a second batch is offered. */
  bytes: number
}

/** The result of a line of `POST /publishes`. */
interface LineResult {
  readonly messages?: Acknowledgement[]
  readonly problem?: {readonly status?: number; readonly [name: string]: unknown}
  readonly retryAfter?: number
}

/** Where, with which token and when a combined request was sent. `url` is unset until then. */
interface Attempt {
  url?: string
  token?: string | undefined
  readonly ageMs: () => number
}

export function createCombining(): SendCombined {
  const combining: Combining = {pauses: 0, pausedUntil: -Infinity}

  return async (context, batch, {topic, signal, isSendable}, queue) => {
    let open = batch.length
    const isValidFor = (user: string): boolean =>
      open === batch.length && !signal?.aborted && batch.every((line) => isSendable(line, user))

    // The token is held so that a resend has the same one.
    const release = context.tokens.hold()
    let stopListening!: () => void
    const outcome = await new Promise<Acknowledgement[] | Resend>((settle) => {
      const withdraw = offerBatch(context, combining, {topic, messages: batch, isValidFor, settle})
      queue.watch(({isSent}) => {
        if (!isSent) return
        open--
        if (open === 0) withdraw()
      })
      stopListening = onAbort(signal, () => {
        withdraw()
        settle({})
      })
    })

    queue.watch(undefined)
    stopListening()
    if (Array.isArray(outcome)) queue.acknowledge(batch, (n) => outcome[n] as Acknowledgement)
    else await queue.send(batch, outcome)
    release()
  }
}

/**
 * Queues a batch until the end of the tick. Returns a function that says that nobody waits for its result any more. The
 * batch is settled only with its request, or the topic's next batch could overtake it.
 */
function offerBatch(context: RequestContext, combining: Combining, offer: Offer): () => void {
  const {collecting} = combining
  const group = collecting && reserveRoom(collecting, offer) ? collecting : openGroup(context, combining)
  group.offers.push(offer)
  group.messages += offer.messages.length

  return () => {
    group.withdrawn++
    if (group.withdrawn === group.offers.length) group.abort?.abort()
  }
}

/** Adds a batch's size to a group that has other batches. Returns `false` if the batch doesn't fit. */
function reserveRoom(group: Group, offer: Offer): boolean {
  if (group.messages + offer.messages.length > BATCH_LINES_MAX) return false

  group.bytes ||= bytesOf(group.offers[0] as Offer)
  const bytes = group.bytes + '\n'.length + bytesOf(offer)
  if (bytes > COMBINED_BYTES_MAX) return false

  group.bytes = bytes
  return true
}

function openGroup(context: RequestContext, combining: Combining): Group {
  const group: Group = {offers: [], withdrawn: 0, messages: 0, bytes: 0}

  // This avoids `queueMicrotask`, which an application's tests may have replaced with a fake timer.
  void Promise.resolve().then(() => {
    combining.collecting = undefined
    const isCombined = group.offers.length > 1 && context.clock.now() >= combining.pausedUntil
    if (isCombined) void post(context, combining, group)
    else for (const offer of group.offers) offer.settle({})
  })
  combining.collecting = group
  return group
}

/** Makes one attempt, and settles each batch. */
async function post(context: RequestContext, combining: Combining, group: Group): Promise<void> {
  const {clock, states, needs} = context
  const attempt: Attempt = {ageMs: stopwatch(clock)}
  const need = {publish: group.offers.map(({topic}) => topic)}
  const sent: Offer[] = []

  const content = (user: string): Partial<Request> => {
    for (const offer of group.offers) {
      if (offer.isValidFor(user)) sent.push(offer)
      else offer.settle({})
    }
    if (sent.length === 0) throw new ReplError('closed', 'no messages')
    return {body: sent.map(lineOf).join('\n')}
  }

  let results: readonly LineResult[]
  needs?.open.add(need)
  try {
    results = await sendOnce(context, group, attempt, content)
    if (!sent.every((offer, n) => isResultOf(offer, results[n]))) throw foreign(`${attempt.url}`, 200)
  } catch (error) {
    // The calls may have no time left to show that their topics' routes work.
    if ((error as UnavailableError).code === 'timeout') pause(context, combining)
    const resend = resendAfter(combining, attempt, error, !isBusyBroker(error as UnavailableError))
    for (const offer of group.offers) offer.settle(resend)
    return
  } finally {
    needs?.open.delete(need)
  }

  states.publishes++
  needs?.succeeded({publish: sent.filter((_, n) => results[n]?.messages).map(({topic}) => topic)})
  let hasWorked = true
  sent.forEach((offer, n) => {
    const {messages, problem = {}, retryAfter = 0} = results[n] as LineResult
    if (messages) {
      states.received(Object(messages.at(-1)))
      return offer.settle(messages)
    }

    // An application's permission check may need to see the topic in the URL.
    const error = statusError(problem.status ?? 0, {isBroker: true, problem, isLarge: false}, retryAfter * 1_000)
    if (isAboutToken(error)) hasWorked = false
    offer.settle(resendAfter(combining, attempt, error, isAboutToken(error)))
  })
  if (hasWorked) combining.pauses = 0
}

/** Sends a combined request without retries, and records that in `attempt`. */
async function sendOnce(
  context: RequestContext,
  group: Group,
  attempt: Attempt,
  content: Attempts['content'],
): Promise<readonly LineResult[]> {
  // A rejection may concern only this route. It is wrapped to bypass the retry policy, which would probe the proxy or
  // fetch another token.
  const sendAndRecord: typeof send = (context, url, token, ...rest) => {
    Object.assign(attempt, {url, token})
    return send(context, url, token, ...rest).catch((error: ReplError) => {
      throw error.code === 'not-a-broker' ? new ReplError('rejected', 'a combined request', error) : error
    })
  }
  const giveUp = (_: number, error: UnavailableError): never => {
    throw error
  }

  group.abort = new AbortController()
  const init: Request = {
    method: 'POST',
    path: '/publishes',
    headers: {'Content-Type': 'application/x-ndjson'},
    expects: 'results',
    signal: group.abort.signal,
    send: sendAndRecord,
  }
  const {body} = await request(context, init, {content, waitMs: giveUp, hasTime: () => true}).catch(
    (error: ReplError) => Promise.reject(error.code === 'rejected' ? error.cause : error),
  )
  return (body as {results: LineResult[]}).results
}

function isResultOf(offer: Offer, result: LineResult | undefined): boolean {
  return result?.messages ? result.messages.length === offer.messages.length : !!result?.problem
}

/** @param mayNeedRoute Whether the failure may be due to the combined route. */
function resendAfter(
  combining: Combining,
  {url, token, ageMs}: Attempt,
  error: unknown,
  mayNeedRoute: boolean,
): Resend {
  const {code, status = 0} = error as UnavailableError
  const sender = url && userOf(token)
  const mayBeStored = url && !(status >= 400 && status < 500)
  const origin: Origin | undefined = mayBeStored ? {sentMs: () => Math.ceil(ageMs()), sender} : undefined

  // These failures have used up time, or ask for a wait, so they count as the first attempt on the topic's route.
  const counts = error instanceof UnavailableError && (code === 'timeout' || code === 'no-way' || isBusyBroker(error))

  // A success at another node, or with another token, says nothing about the route.
  const sendAndCompare: typeof send = async (context, nextUrl, nextToken, ...rest) => {
    const response = await send(context, nextUrl, nextToken, ...rest)
    if (mayNeedRoute && nextUrl === url && nextToken === token) pause(context, combining)
    return response
  }
  return {origin, sender, failure: counts ? {url, error} : undefined, send: sendAndCompare}
}

function isBusyBroker({code, response}: UnavailableError): boolean {
  return code === 'busy' && !!response?.isBroker
}

function pause({clock}: RequestContext, combining: Combining): void {
  const now = clock.now()
  if (now < combining.pausedUntil) return

  combining.pausedUntil = now + Math.min(COMBINING_PAUSE_MS_MIN * 2 ** combining.pauses, COMBINING_PAUSE_MS_MAX)
  combining.pauses++
}

function lineOf(offer: Offer): string {
  if (offer.line === undefined) {
    const {topic, messages} = offer
    const head = JSON.stringify({topic, writerSeq: messages[0]?.writerSeq}).slice(0, -1)
    offer.line = `${head},"messages":[${messages.map(withKey).join()}]}`
  }
  return offer.line
}

/** The size of a batch's line in UTF-8. */
function bytesOf(offer: Offer): number {
  return utf8Length(lineOf(offer))
}
