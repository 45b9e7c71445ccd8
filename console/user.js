// One user: their streams, what lately happened to them, and whether a message was sent to them. The nodes write the
// sentences, so `repl user` says the same.

import {request} from './api.js'
import {badge, heading, panel, userText, withInlineCode} from './components.js'
import {h, setAttributes, setChildren} from './dom.js'
import {field, input, nameIn} from './form.js'
import {dateTime, inLocalTime, plural} from './format.js'
import {statusIcon} from './health.js'
import {revokeButton} from './revoke.js'
import {unquoted} from './search.js'
import {streamsTable} from './streams.js'

/** Longer than a sample's second, since each request asks all nodes. */
const REFRESH_MS = 3_000

const OUTCOMES = /** @type {const} */ ({sent: 'ok', 'not-sent': 'critical', unknown: 'warning'})
const KINDS = /** @type {const} */ ({opened: 'ok', ended: '', gap: 'warning', refused: 'critical'})

/**
 * @typedef {{time: string, node: number, kind: keyof KINDS, text: string}} Entry
 * @typedef {{outcome: keyof OUTCOMES, explanation: {headline: string, fix: string, evidence: string}}} Verdict
 * @typedef {object} Report The response of `GET /users/{user}`.
 * @property {string} id
 * @property {object[]} streams
 * @property {number} moreStreams
 * @property {{online: boolean, topics: {topic: string}[]}} presence
 * @property {{revokedAt: string}} [revocation]
 * @property {Entry[]} history Oldest first.
 * @property {{node: number, answered: boolean, text: string}[]} nodes
 * @property {Verdict} [verdict]
 */

/** The question is in the page's address, so that operators can share it. @returns {import('./console.js').View} */
export function userView() {
  let question = new URLSearchParams(location.hash.split('?')[1])
  /** By the node's clock. */
  let now = Date.now()
  let refreshAt = 0
  const [user, message, topic] = ['user', 'message', 'topic'].map((name) =>
    input({name, value: question.get(name) ?? '', required: name === 'user'}))
  const feedback = h('p', {class: 'feedback critical', role: 'alert'})
  const search = h('form', {class: 'panel question', role: 'search', onsubmit: ask},
    field('User', user, 'The subject of their tokens.'),
    field('Message id', message, 'Optional. The message to check.'),
    field('Topic', topic, 'Optional. Without an id, its newest message is checked.'),
    h('button', {class: 'primary'}, 'Look up'), feedback)
  const report = reportPanels()

  /** @param {Event} event */
  function ask(event) {
    event.preventDefault()
    message.value = unquoted(message.value)
    question = new URLSearchParams([user, message, topic].map((control) => [control.name, nameIn(control)]).filter(([, value]) => value))
    history.pushState(null, '', `#/users?${question}`)
    report.hide()
    load()
  }

  async function load() {
    const asked = question
    const {user: name, ...about} = Object.fromEntries(asked)
    if (!name) return
    refreshAt = Infinity
    const response = await request('GET', `/users/${encodeURIComponent(name)}?${new URLSearchParams(about)}`).catch((error) => error)
    if (asked !== question) return
    refreshAt = performance.now() + REFRESH_MS
    setChildren(feedback, response instanceof Error && response.message)
    if (response instanceof Error) report.hide()
    else report.show(response, now, [...asked.values()].join())
  }

  return {
    title: 'Users',
    content: [heading('Users', h('p', {class: 'summary'}, "Find out why a message didn't arrive. The search covers all nodes.")), search, report.element],
    update(sample) {
      now = /** @type {{now: number}} */ (sample).now
      if (performance.now() >= refreshAt) load()
    },
  }
}

function reportPanels() {
  const [answer, summary, streamCount] = [h('div', {role: 'status'}), h('div', {class: 'bar user'}), h('small')]
  const streams = streamsTable()
  const presence = h('p', {class: 'note'})
  const timeline = h('ol', {class: 'history', 'data-empty': 'No node that answered has a record of this user.'})
  const reach = h('ul', {class: 'note'})
  const element = h('div', {class: 'stack', hidden: true},
    answer, summary,
    panel('Open streams', streamCount, streams.element, presence),
    panel('History', h('small', {}, 'Newest first'), timeline, reach))
  return {
    element,
    hide: () => setAttributes(element, {hidden: true}),
    /** @param {Report} report @param {number} now @param {string} names Those in the question. */
    show(report, now, names) {
      const {verdict, moreStreams} = report
      setAttributes(element, {hidden: false})
      setAttributes(answer, {hidden: !verdict, class: verdict && `panel verdict ${OUTCOMES[verdict.outcome]}`})
      if (verdict) setChildren(answer, statusIcon(OUTCOMES[verdict.outcome]), explain(verdict, names))
      setChildren(summary, h('h2', {}, userText(report.id)), ...badgesOf(report), revokeButton(report.id))
      setChildren(streamCount, moreStreams && `and ${plural(moreStreams, 'more stream')}`)
      streams.show(report.streams, now, 'No node that answered has a stream of this user.')
      setChildren(presence, ...isolateListItems(presenceText(report.presence)))
      setChildren(timeline, ...report.history.toReversed().map((entry) => entryOf(entry, names)))
      setChildren(reach, ...report.nodes.map(({text}) => h('li', {}, inLocalTime(text))))
    },
  }
}

/** @param {Verdict} verdict @param {string} names */
function explain({explanation}, names) {
  const evidence = isolateListItems(inLocalTime(explanation.evidence, names))
  return h('div', {},
    h('h2', {}, explanation.headline),
    h('p', {}, h('strong', {}, 'Fix: '), ...withInlineCode(explanation.fix)),
    h('p', {class: 'evidence'}, h('strong', {}, 'Evidence: '), ...evidence))
}

/** @param {Report} report */
function badgesOf({streams, revocation, nodes}) {
  const silent = nodes.filter(({answered}) => !answered)
  return [
    streams.length > 0 ? badge('connected', 'ok') : silent.length === 0 && badge('not connected'),
    revocation && badge(`revoked ${dateTime(Date.parse(revocation.revokedAt))}`, 'critical'),
    ...silent.map(({node}) => badge(`node ${node} didn't answer`, 'warning')),
  ]
}

/** @param {Report['presence']} presence */
function presenceText({online, topics}) {
  const names = topics.map(({topic}) => topic).join(', ') || 'topics that you may not read'
  return `Presence: a member of ${online ? names : 'no topic'}.`
}

/** @param {Entry} entry @param {string} names */
function entryOf({time, node, kind, text}, names) {
  return h('li', {},
    h('time', {datetime: time}, dateTime(Date.parse(time))), h('small', {}, `Node ${node}`), badge(kind, KINDS[kind]),
    h('p', {}, ...isolateListItems(inLocalTime(text, names))))
}

/**
 * Keeps right-to-left names in a sentence from swapping places. Only in a list is there no English word between them.
 *
 * @param {string} sentence
 */
function isolateListItems(sentence) {
  return sentence.split(/(?<=, )/).map((part) => h('bdi', {dir: 'ltr'}, part))
}
