// A page of history doesn't say whether messages before it are gone. The beginning of a stream does.
import {RefusedError} from '../basics/error.js'
import {onAbort, throwIfAborted} from '../basics/signal.js'
import {isAfter, type Cursor} from '../protocol/cursor.js'
import type {Gap, Message} from '../protocol/message.js'
import {topicPath} from '../protocol/topic-path.js'
import type {send} from '../requests/http.js'
import type {RequestOptions} from '../requests/request.js'
import {connect} from '../streams/connection.js'
import {parse} from '../streams/dispatcher.js'
import type {StreamContext} from '../streams/stream-context.js'
import type {AnyClient} from './topics.js'

/** Returns the gap that a subscription to `topic` would get if it resumed from `after`. */
export async function probeGap(
  client: AnyClient,
  topic: string,
  after: Cursor,
  options: RequestOptions,
): Promise<Gap | undefined> {
  // A topic loses its oldest messages first. That usually saves the stream, which counts towards the user's limit.
  const {body} = await client.request({path: `${topicPath(topic)}/messages?limit=1`, expects: 'messages', ...options})
  const [oldest] = (body as {messages: Message[]}).messages
  if (oldest && !isAfter(oldest.id, after)) return undefined

  // With `wait`, a proxy that buffers passes the response.
  const poll = async (selector: 'match' | 'topic'): Promise<Gap | undefined> => {
    const path = `/sse?${new URLSearchParams({[selector]: topic, after, wait: '0s'})}`
    return (await client.request({path, topics: [topic], send: readUntilGap, ...options})).body as Gap | undefined
  }

  // With `match`, the user doesn't become a member of the topic. But an application's permission check may need `topic`.
  if (topic.includes('*')) return poll('topic')
  return poll('match').catch((error: unknown) =>
    error instanceof RefusedError ? poll('topic') : Promise.reject(error),
  )
}

/** Reads a poll up to its first gap or message. The response's body is that gap. */
const readUntilGap: typeof send = async (context, url, token, {path, signal}) => {
  let gap: unknown
  let isDecided = false
  // Every client passes its whole context.
  const connection = connect(context as StreamContext, url, path, token, {
    event({type, data}) {
      const isMessage = !type.startsWith('repl.')
      if (isDecided || !(isMessage || type === 'repl.gap' || type === 'repl.poll')) return

      isDecided = true
      if (type === 'repl.gap') gap = parse(data)
      connection.close()
    },
  })

  await connection.ended.finally(onAbort(signal, connection.close))
  throwIfAborted(signal)
  return {status: 200, body: gap}
}
