// The revocations of the cluster, and a way to lift each.

import {request} from './api.js'
import {badge, button, heading, userLink, userText} from './components.js'
import {h, setAttributes, setChildren} from './dom.js'
import {dialog, input, nameIn} from './form.js'
import {age, count, dateTime, plural} from './format.js'
import {revokeButton} from './revoke.js'
import {table} from './table.js'

/** Use the filter to find older ones. */
const ROWS_MAX = 50

/** Longer than a sample's second, since the list comes whole, with up to 10,000 entries. */
const REFRESH_MS = 5_000

/** @typedef {{subject?: string, token?: string, revokedAt: string, expiresAt: string}} Revocation Of a user, or of one token. */

/** @returns {import('./console.js').View} */
export function revocationsView() {
  /** @type {Revocation[] | undefined} */
  let revocations
  /** By the node's clock. */
  let now = 0
  let requestedAt = -Infinity
  /** Number of the latest request. Responses to earlier ones are ignored. */
  let latestRequest = 0
  const summary = h('p', {class: 'summary', role: 'status'})
  const filter = input({type: 'search', 'aria-label': 'Filter by user or token', placeholder: 'Filter by user or token', oninput: draw})
  const note = h('p', {class: 'note', hidden: true})
  const feedback = h('p', {class: 'feedback critical', role: 'status'})
  const rows = table('Revocations', [
    {name: 'User or token', kind: 'long', cell: ({subject, token}) => (subject === undefined ? userText(token) : userLink(subject))},
    {name: 'Kind', cell: ({subject}) => badge(subject === undefined ? 'token' : 'user')},
    {name: 'Revoked', kind: 'number', cell: ({revokedAt}) => dateTime(Date.parse(revokedAt))},
    {name: 'Expires in', kind: 'number', cell: ({expiresAt}) => age((Date.parse(expiresAt) - now) / 1000)},
    {name: 'Actions', kind: 'actions', cell: (revocation) =>
      button('Lift…', () => lift(revocation, load), {'aria-label': `Lift the revocation of ${describe(revocation)}`})},
  ], queryOf)

  async function load() {
    const requestId = ++latestRequest
    requestedAt = performance.now()
    const response = await request('GET', '/revocations').catch((error) => error)
    if (requestId !== latestRequest) return
    setChildren(feedback, response instanceof Error && response.message)
    revocations = response instanceof Error ? undefined : response.revocations
    draw()
  }

  function draw() {
    if (!revocations) {
      setChildren(summary)
      setAttributes(note, {hidden: true})
      return rows.show([])
    }
    const matches = revocations.filter((revocation) => nameOf(revocation).includes(nameIn(filter)))
    const all = plural(revocations.length, 'revocation')
    setChildren(summary, filter.value ? `${count(matches.length)} of ${all}` : `${all} in the cluster`)
    setAttributes(note, {hidden: matches.length <= ROWS_MAX})
    setChildren(note, `These are the newest ${ROWS_MAX}. Use the filter to find older ones.`)
    rows.show(matches.slice(0, ROWS_MAX), filter.value ? 'No revocation matches.' : 'Nothing is revoked.')
  }

  return {
    title: 'Revocations',
    content: [
      h('a', {class: 'back', href: '#/streams'}, 'All streams'),
      heading('Revocations', summary, revokeButton(undefined, load)),
      h('div', {class: 'panel'}, h('header', {}, filter), rows.element, note, h('div', {class: 'pages'}, feedback)),
      h('small', {}, "Revoking a user invalidates all tokens issued to them so far. The revocation is kept until those tokens have expired."),
    ],
    update(sample) {
      now = /** @type {{now: number}} */ (sample).now
      if (performance.now() - requestedAt >= REFRESH_MS) load()
      draw()
    },
  }
}

/** @param {Revocation} revocation @param {() => Promise<void>} onSuccess */
function lift(revocation, onSuccess) {
  dialog({
    title: ['Lift the revocation of ', userText(describe(revocation)), '?'],
    text: 'The revoked tokens become valid again on all nodes until they expire, including any that were stolen. Revoked tickets stay invalid.',
    submitLabel: 'Lift',
    isDanger: true,
    action: () => request('DELETE', `/revocations?${queryOf(revocation)}`).then(onSuccess),
  })
}

/** @param {Revocation} revocation */
function nameOf({subject, token = ''}) {
  return subject ?? token
}

/** @param {Revocation} revocation */
function describe({subject, token}) {
  return subject ?? `token ${token}`
}

/** Also a row's key: a user and a token may have the same name. @param {Revocation} revocation */
function queryOf(revocation) {
  return `${revocation.subject === undefined ? 'token' : 'subject'}=${encodeURIComponent(nameOf(revocation))}`
}
