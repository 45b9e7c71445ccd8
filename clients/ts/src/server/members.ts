import {RefusedError} from '../basics/error.js'
import {checkOptions} from '../basics/known-options.js'
import {send, type AnyClient} from '../functions/topics.js'
import type {Member} from '../protocol/presence-snapshot.js'
import {topicPath} from '../protocol/topic-path.js'
import {REQUEST_OPTION_NAMES, type RequestOptions} from '../requests/request.js'
import {idText, type Id} from './topic-name.js'

/** The largest page that the broker gives. */
const PAGE_MEMBERS_MAX = 1_000

interface Page<Data> {
  readonly members: Member<Data>[]
  readonly next?: string
}

/**
 * Returns the users who are present in a topic, sorted by the bytes of their ids. Requires the `subscribe` permission
 * for the topic.
 *
 * @throws {RefusedError} Presence is turned off for the topic, or the token may not read the topic.
 */
export async function getMembers<Data = unknown>(
  client: AnyClient,
  topic: string,
  options?: RequestOptions,
): Promise<Member<Data>[]> {
  checkOptions('getMembers', options, REQUEST_OPTION_NAMES)
  const members: Member<Data>[] = []
  const query = new URLSearchParams({limit: `${PAGE_MEMBERS_MAX}`})
  for (;;) {
    const path = `${topicPath(topic)}/presence?${query}`
    const page = (await send(client, 'GET', path, 'members', undefined, options).catch(emptyPageIfUnused)) as Page<Data>
    members.push(...page.members)
    if (!page.next) return members
    query.set('after', page.next)
  }
}

/**
 * Whether a user is a member of any topic that has presence. Requires the `presence` permission for that user. In the
 * permission, `**` matches every user id.
 *
 * @throws {RangeError} The id is `.` or `..`. `fetch` removes these segments from a URL's path, even if they are
 * percent-encoded.
 */
export async function isOnline(client: AnyClient, user: Id, options?: RequestOptions): Promise<boolean> {
  checkOptions('isOnline', options, REQUEST_OPTION_NAMES)
  if (user === '.' || user === '..') throw new RangeError(`the id "${user}" can't be part of a URL`)
  const path = `/users/${encodeURIComponent(idText(user))}/presence`
  return ((await send(client, 'GET', path, 'online', undefined, options)) as {online: boolean}).online
}

/**
 * Turns an error that reports zero members into an empty page. The broker sends it for a topic that doesn't exist yet.
 */
function emptyPageIfUnused(error: unknown): Page<never> {
  if (error instanceof RefusedError && error.problem['count'] === 0) return {members: []}
  throw error
}
