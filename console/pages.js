// A long list, loaded page by page.

import {requestText} from './api.js'
import {h, setAttributes, setChildren} from './dom.js'
import {parseResponse} from './json.js'

/**
 * @param {string} label What is listed. The response has the rows in the field of this name.
 * @param {number} limit Rows per page.
 * @param {() => [string, object]} getRequest Returns the path and query of the request.
 * @param {(page: object, details: {isSinglePage: boolean, query: URLSearchParams, text: string}) => void} show Called
 * with each page. `text` is the page as the node wrote it.
 * @param {() => void} clear Called if a page can't be loaded: the rows shown may be outdated, or of another query.
 */
export function pages(label, limit, getRequest, show, clear) {
  /** The cursors after which the pages up to this one start. */
  let starts = [undefined]
  let next
  /** Number of the latest request. Responses to earlier ones are ignored. */
  let latestRequest = 0
  let isWaiting = false
  const feedback = h('p', {class: 'feedback critical', role: 'status'})
  const pageLabel = h('span', {role: 'status'})
  const [back, forward] = [['Previous', () => starts.slice(0, -1)], ['Next', () => [...starts, next]]].map(([name, target]) =>
    h('button', {type: 'button', onclick: ({currentTarget}) => {
      if (currentTarget.getAttribute('aria-disabled') !== 'true') goTo(target())
    }}, name))
  const element = h('div', {class: 'bar', role: 'group', 'aria-label': `Pages of ${label}`, hidden: true}, back, forward, pageLabel)

  function goTo(target) {
    starts = target
    // Disabled until the page has arrived.
    for (const button of [back, forward]) setAttributes(button, {'aria-disabled': 'true'})
    load()
  }

  async function load() {
    const requestId = ++latestRequest
    isWaiting = true
    const [path, query] = getRequest()
    const after = starts.at(-1)
    const all = new URLSearchParams({...query, limit, ...(after !== undefined && {after})})
    const response = await requestText('GET', `${path}?${all}`).catch((error) => error)
    if (requestId !== latestRequest) return
    isWaiting = false
    setChildren(feedback, response instanceof Error && response.message)
    if (response instanceof Error) return clear()

    const page = parseResponse(response.text)
    // The list has shrunk, but earlier pages may still have rows.
    if (page[label].length === 0 && starts.length > 1) return goTo(starts.slice(0, -1))
    next = page.next
    const [isFirst, isLast] = [starts.length === 1, next === undefined]
    // Not `disabled`, so that keyboard focus stays on the button.
    setAttributes(back, {'aria-disabled': String(isFirst)})
    setAttributes(forward, {'aria-disabled': String(isLast)})
    setAttributes(element, {hidden: isFirst && isLast})
    setChildren(pageLabel, `Page ${starts.length}`)
    show(page, {isSinglePage: isFirst && isLast, query: all, text: response.text})
  }

  return {
    element: h('div', {class: 'pages'}, element, feedback),
    /** Reloads the page, unless a request is pending. */
    refresh: () => isWaiting || load(),
    /** Loads the first page. */
    restart: () => goTo([undefined]),
    hide() {
      latestRequest++
      isWaiting = false
      setAttributes(element, {hidden: true})
      setChildren(feedback)
    },
  }
}
