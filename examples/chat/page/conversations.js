/** Maximum number of messages in a conversation. */
const LINES_MAX = 500

/** How long a user is shown as typing after their last typing notice. */
const TYPING_MS = 5_000

/**
 * Messages by conversation: `room:…` for a room, `@…` for a user. They arrive in the broker's order, and duplicates are
 * dropped.
 */
export class Conversations {
  #lines = new Map()
  #unread = new Map()
  #typing = new Map()
  #changed

  /** @param {(conversation: string) => void} changed Called after every change. */
  constructor(changed) {
    this.#changed = changed
  }

  lines(conversation) {
    return [...(this.#lines.get(conversation)?.values() ?? [])]
  }

  unread(conversation) {
    return this.#unread.get(conversation) ?? 0
  }

  markRead(conversation) {
    this.#unread.delete(conversation)
  }

  names() {
    return [...this.#lines.keys()]
  }

  /** @param {{id: string, from?: string, text?: string, at?: string, missedNotice?: string}} line */
  add(conversation, line, isUnread) {
    const lines = this.#lines.get(conversation) ?? new Map()
    this.#lines.set(conversation, lines)
    if (lines.has(line.id)) return
    lines.set(line.id, line)
    if (lines.size > LINES_MAX) lines.delete(lines.keys().next().value)
    if (isUnread) this.#unread.set(conversation, this.unread(conversation) + 1)
    this.#typing.get(conversation)?.delete(line.from)
    this.#changed(conversation)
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
      this.#changed(conversation)
    }
    users.set(user, setTimeout(forget, TYPING_MS - ageMs))
    this.#changed(conversation)
  }
}
