import assert from 'node:assert/strict'

import {Balancer} from '../../browser/support/balancer.js'
import {browse} from '../../browser/support/page.js'
import {until} from '../../browser/support/until.js'

/** The names of fields whose values differ between two runs of one conversation. */
const VARYING = /^(id|\w+Id|\w+_id|createdAt|timestamp|langgraph_checkpoint_ns|checkpoint_ns)$/

let chatCount = 0

/** A page of projects/agents in Chromium, behind a network of its own. It is also the model's `ChatLog`. */
export class Chat {
  name = `chat-${++chatCount}`
  requests = []
  toolCalls = []
  /** The URLs of the runs that the page has requested with `POST`. */
  posted = new Set()
  /** Is called at each point of the conversation, which waits for it. */
  onPoint = () => {}
  network
  page
  #failure

  static async open(t, model, backend, path) {
    const chat = new Chat()
    model.chats.set(chat.name, chat)
    chat.network = await Balancer.start(t, [backend])
    const url = new URL(path, chat.network.url)
    url.searchParams.set('chat', chat.name)

    chat.page = await browse(t, url.href)
    chat.page.on('request', (request) => request.method() === 'POST' && !request.url().endsWith('/stop') && chat.posted.add(request.url()))
    chat.page.on('pageerror', (error) => (chat.#failure ??= error))
    await chat.page.addInitScript(answerPrompts)
    await chat.page.evaluate(answerPrompts)
    await chat.until('the page', () => true)
    return chat
  }

  /** Opens the page again, in a tab that gets a copy of this one's `sessionStorage`. */
  async openTab() {
    const tab = new Chat()
    const opened = this.page.waitForEvent('popup')
    await this.page.evaluate(() => void window.open(location.href))
    tab.page = await opened
    return tab
  }

  /** Waits until the page has saved the events of its last run. */
  async untilSaved() {
    await until('the saved events', () => this.page.evaluate(() => 'events' in JSON.parse(sessionStorage['repl.run:/answers'])))
  }

  async reach(point, response) {
    try {
      await this.onPoint(point, response)
    } catch (error) {
      this.#failure ??= error
    }
  }

  /** Calls a function of the page's driver, and doesn't wait for the run. */
  act(action, argument) {
    return this.page.evaluate(([action, argument]) => void window.driver[action](argument), [action, argument])
  }

  ask(question) {
    return this.act('ask', `${question} [${this.name}]`)
  }

  /** Waits until the driver's view meets a condition, and returns it with the `text` of its messages. */
  async until(what, condition) {
    let view
    await until(what, async () => {
      if (this.#failure) throw new Error(`failed while waiting for ${what}`, {cause: this.#failure})
      // A reload may interrupt this.
      const text = await this.page.evaluate(() => JSON.stringify(window.driver.view())).catch(() => undefined)
      view = text && JSON.parse(text)
      if (view) view.text = JSON.stringify(view.messages)
      return view && condition(view)
    }).catch((error) => {
      throw new Error(`${error.message}. The page has ${JSON.stringify({...view, text: undefined})}`, {cause: error.cause})
    })
    return view
  }

  /** Like `until`, but fails at once if the page shows an error. */
  async untilShown(words, condition = () => true) {
    const view = await this.until(`“${words}”`, (view) => view.error || (view.text.includes(words) && condition(view)))
    assert.equal(view.error, undefined, `an error instead of “${words}”`)
    return view
  }

  /** What the model, the tools and the page have seen, apart from ids and times. */
  async record() {
    const {messages} = await this.until('the page', () => true)
    const pageToolCalls = await this.page.evaluate(() => JSON.parse(sessionStorage.pageToolCalls ?? '[]'))
    // Tools that are called together run in any order.
    const seen = {messages, requests: this.requests, toolCalls: [...this.toolCalls, ...pageToolCalls].toSorted()}
    const text = JSON.stringify(seen, (key, value) => (VARYING.test(key) && !/^call-/.test(value) ? undefined : value))
    return JSON.parse(text.replaceAll(this.name, 'chat'))
  }
}

/** Runs in the page, whose tool calls `prompt`. A real dialog that opens during a reload can't be answered, and blocks the page. */
function answerPrompts() {
  window.prompt = () => {
    sessionStorage.pageToolCalls = JSON.stringify([...JSON.parse(sessionStorage.pageToolCalls ?? '[]'), 'askCity'])
    return 'Oslo'
  }
}
