import {element} from './dom.js'

const TIME = new Intl.DateTimeFormat([], {timeStyle: 'short'})
const DATE_AND_TIME = new Intl.DateTimeFormat([], {dateStyle: 'medium', timeStyle: 'short'})

const STATES = {sending: 'Sending…', sent: 'Sent', failed: 'Not sent'}

/**
 * A message from the broker, or the notice of a gap, which has no author.
 *
 * @param {{id: string, from?: string, text: string, at: string}} line
 * @param {string} me
 */
export function renderLine({id, from, text, at}, me) {
  if (!from) return item(id, 'is-gap', text)
  const date = new Date(at)
  const format = date.toDateString() === new Date().toDateString() ? TIME : DATE_AND_TIME
  const by = `${from === me ? 'You' : from} · ${format.format(date)}`
  return item(id, from === me ? 'is-own' : '', span('by', by), span('text', text))
}

/**
 * @param {import('./outbox.js').Pending} message
 * @param {import('./outbox.js').Outbox} outbox
 */
export function renderPending(message, outbox) {
  const {id, text, state, reason = ''} = message
  const by = element('span', {className: 'by', textContent: STATES[state], title: reason})
  const line = item(id, `is-own is-pending is-${state}`, by, span('text', text))
  if (state === 'failed') {
    const again = element('button', {className: 'quiet', textContent: 'Send again', onclick: () => outbox.send(message)})
    const discard = element('button', {className: 'quiet', textContent: 'Discard', onclick: () => outbox.remove(id)})
    line.append(element('div', {}, again, discard))
  }
  return line
}

/** @param {string} id @param {string} className @param {...(Node | string)} children */
function item(id, className, ...children) {
  return element('li', {className, attributes: {'data-id': id}}, ...children)
}

/** @param {string} className @param {string} textContent */
function span(className, textContent) {
  return element('span', {className, textContent})
}
