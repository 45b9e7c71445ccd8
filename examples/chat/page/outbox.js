/**
 * @typedef {{id: string, conversation: string, text: string, writtenAt: number}} Written
 * @typedef {Written & {state: 'sending' | 'sent' | 'failed', reason?: string}} Pending
 */

/**
 * The user's messages that the broker has yet to deliver back. Each is kept in `localStorage` until the broker has stored
 * it, so it survives a reload or a closed tab.
 */
export class Outbox {
  /** @type {Map<string, Pending>} */
  #pending = new Map()
  #user
  #publish
  #changed

  /**
   * @param {string} user
   * @param {(message: Written) => Promise<unknown>} publish
   * @param {() => void} changed Called after every change.
   */
  constructor(user, publish, changed) {
    this.#user = user
    this.#publish = publish
    this.#changed = changed
    for (const key of unsentKeys(user)) {
      const message = JSON.parse(localStorage[key])
      this.#pending.set(message.id, {...message, state: 'failed'})
    }
  }

  /** @param {string} conversation */
  messages(conversation) {
    const messages = [...this.#pending.values()].filter((message) => message.conversation === conversation)
    return messages.sort((one, other) => one.writtenAt - other.writtenAt)
  }

  /** @param {string} conversation @param {string} text */
  add(conversation, text) {
    const id = crypto.getRandomValues(new Uint32Array(4)).join('-')
    const message = {id, conversation, text, writtenAt: Date.now()}
    localStorage.setItem(keyOf(this.#user, id), JSON.stringify(message))
    this.send(message)
  }

  /** Sends a message, for the first time or again. @param {Written} message */
  async send(message) {
    /** @type {Pending} */
    const pending = {...message, state: 'sending'}
    this.#pending.set(message.id, pending)
    this.#changed()

    try {
      await this.#publish(message)
      pending.state = 'sent'
      localStorage.removeItem(keyOf(this.#user, message.id))
    } catch (error) {
      pending.state = 'failed'
      pending.reason = String(error)
    }
    this.#changed()
  }

  /** @param {string} id */
  remove(id) {
    localStorage.removeItem(keyOf(this.#user, id))
    this.#pending.delete(id)
    this.#changed()
  }
}

/** The keys of a user's unsent messages in `localStorage`, from all tabs. @param {string} user */
export function unsentKeys(user) {
  return Object.keys(localStorage).filter((key) => key.startsWith(keyOf(user, '')))
}

/** Each message has its own key, so that tabs never overwrite each other's. @param {string} user @param {string} id */
function keyOf(user, id) {
  return `unsent:${user}:${id}`
}
