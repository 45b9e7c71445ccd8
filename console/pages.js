// A long list, loaded page by page.

import {Refused, ask} from './api.js'
import {h, set, write} from './dom.js'

/**
 * @param {string} label What is listed.
 * @param {number} limit Rows per page.
 * @param {() => [string, object]} question Returns the path and query of the request.
 * @param {(answer: object, isOnly: boolean) => void} show Called with each page, and whether it is the only one.
 */
export function pages(label, limit, question, show) {
  /** The cursors after which the pages up to this one start. */
  let starts = [undefined]
  let next
  /** Number of the latest request. Responses to earlier ones are ignored. */
  let asked = 0
  let isWaiting = false
  const said = h('p', {class: 'said critical', role: 'status'})
  const at = h('span', {role: 'status'})
  const [back, onward] = [['Previous', () => starts.slice(0, -1)], ['Next', () => [...starts, next]]].map(([name, there]) =>
    h('button', {type: 'button', onclick: ({currentTarget}) => {
      if (currentTarget.getAttribute('aria-disabled') !== 'true') turn(there())
    }}, name))
  const element = h('div', {class: 'bar', role: 'group', 'aria-label': `Pages of ${label}`, hidden: true}, back, onward, at)

  function turn(there) {
    starts = there
    // Disabled until the page has arrived.
    for (const button of [back, onward]) set(button, {'aria-disabled': 'true'})
    load()
  }

  async function load() {
    const mine = ++asked
    isWaiting = true
    const [path, query] = question()
    const after = starts.at(-1)
    const all = new URLSearchParams({...query, limit, ...(after !== undefined && {after})})
    const answer = await ask('GET', `${path}?${all}`).catch((error) => error)
    if (mine !== asked) return
    isWaiting = false
    write(said, answer instanceof Refused && answer.message)
    if (answer instanceof Error) return
    next = answer.next
    const [isFirst, isLast] = [starts.length === 1, next === undefined]
    // Not `disabled`, so that keyboard focus stays on the button.
    set(back, {'aria-disabled': String(isFirst)})
    set(onward, {'aria-disabled': String(isLast)})
    set(element, {hidden: isFirst && isLast})
    write(at, `Page ${starts.length}`)
    show(answer, isFirst && isLast)
  }

  return {
    element: h('div', {class: 'pages'}, element, said),
    /** Reloads the page, unless a request is pending. */
    refresh: () => isWaiting || load(),
    /** Loads the first page. */
    restart: () => turn([undefined]),
    hide() {
      asked++
      isWaiting = false
      set(element, {hidden: true})
      write(said)
    },
  }
}
