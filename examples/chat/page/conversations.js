/** How many messages a conversation keeps when it is trimmed. */
const LINES_MAX = 500

/** How long a user is shown as typing after their last typing notice. */
const TYPING_MS = 5_000

/** Messages by conversation, in the broker's order: `room:…` for a room, `@…` for a user. */
export class Conversations {
  #lines = new Map()
  #typing = new Map()
  #me
  #changed

  /** @param {string} me @param {() => void} changed Called after every change. */
  constructor(me, changed) {
    this.#me = me
    this.#changed = changed
    // Another tab has read something.
    addEventListener('storage', changed)
  }

  /** The lines to show. The broker detects a duplicate for ten minutes, and a later one is left out here. */
  lines(conversation) {
    const lines = this.#all(conversation).filter(({text}) => typeof text === 'string')
    return [...Map.groupBy(lines, ({id}) => id).values()].map(([first]) => first)
  }

  oldest(conversation) {
    return this.#all(conversation)[0]
  }

  /** @param {{id: string, cursor?: string, from?: string, text?: unknown, at?: string, isFirst?: boolean}} line */
  add(conversation, line) {
    this.#all(conversation).push(line)
    this.#typing.get(conversation)?.delete(line.from)
    this.#changed()
  }

  prepend(conversation, lines) {
    this.#all(conversation).unshift(...lines)
    this.#changed()
  }

  trim(conversation) {
    this.#lines.set(conversation, this.#all(conversation).slice(-LINES_MAX))
  }

  /** How many messages came after the last one that the user has read in this browser, or has written in any. */
  unread(conversation) {
    const readUntil = localStorage.getItem(this.#readKey(conversation)) ?? ''
    const messages = this.lines(conversation).filter(({at}) => at > readUntil)
    return messages.length - 1 - messages.findLastIndex(({from}) => from === this.#me)
  }

  markRead(conversation) {
    if (this.unread(conversation) === 0) return
    localStorage.setItem(this.#readKey(conversation), this.lines(conversation).findLast(({at}) => at).at)
  }

  typing(conversation) {
    return [...(this.#typing.get(conversation)?.keys() ?? [])]
  }

  markTyping(conversation, user, ageMs) {
    const users = this.#typing.get(conversation) ?? new Map()
    this.#typing.set(conversation, users)
    clearTimeout(users.get(user))
    const forget = () => {
      users.delete(user)
      this.#changed()
    }
    users.set(user, setTimeout(forget, TYPING_MS - ageMs))
    this.#changed()
  }

  #all(conversation) {
    if (!this.#lines.has(conversation)) this.#lines.set(conversation, [])
    return this.#lines.get(conversation)
  }

  #readKey(conversation) {
    return `read:${this.#me}:${conversation}`
  }
}
