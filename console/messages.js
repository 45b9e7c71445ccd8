// The messages of a topic: the newest ones live, or those found by text, time or id among all that it keeps.

import {badge, button, highlightJson, panel, userText, withInlineCode} from './components.js'
import {h, setAttributes, setChildren} from './dom.js'
import {input} from './form.js'
import {count, dateTime, plural} from './format.js'
import {jsonField, jsonFields, prettyPrint} from './json.js'
import {matcher, startOf} from './search.js'
import {follow} from './tail.js'

/** Messages loaded at first, unless there is a search. */
const TAIL = 50

/** Messages on the page. */
const ROWS_MAX = 200

/** Length of a value's preview: more than fits into a row. */
const PREVIEW_CHARS = 200

/** Rows are added in batches: drawing is the expensive part. */
const DRAW_EVERY_MS = 200

const STATUS_TONES = {live: 'ok', 'no writes': 'warning', reconnecting: 'warning', refused: 'critical'}

const MISSED_MESSAGE_NOTICES = {
  retention: 'Earlier messages have expired.',
  overrun: 'Messages are missing here: they expired before this page received them.',
  epoch: 'The id to continue from belongs to another cluster, or to this one before a recovery. Messages are shown from the start.',
  ahead: 'No message has this id yet. New messages are shown as they arrive.',
  recreated: 'Messages are missing here: they were deleted with their topic.',
}

/** @param {string} name The topic. @param {(json: string) => void} copy Takes a message to publish again. */
export function messagesPanel(name, copy) {
  /**
   * The current search. From a given start it goes forward a page at a time; otherwise new rows push out old ones.
   *
   * @type {{stop: AbortController, query: string, matches: (json: string) => boolean, firstSeq?: number, isForward: boolean,
   *   status?: string, waiting: object[], read: number, found: number, next?: string}}
   */
  let search
  /** @type {{topic?: object, position: number} | undefined} The topic, if it existed, when the cluster had reached a position. */
  let known
  let isWritable = true
  /** @type {WeakMap<Element, {position: number, seq: number, createdAt: string}>} */
  const messageOfRow = new WeakMap()
  let isPaused = false
  let timer
  const list = h('ol', {class: 'tail', tabindex: '0', 'aria-label': 'Messages. Arrow keys select one.', onkeydown: moveFocus})
  const [state, counter, feedback] = [h('span', {role: 'status'}), h('small'), h('p', {class: 'feedback critical', role: 'status'})]
  const pause = button('Pause', () => setPaused(!isPaused))
  const later = button('Later messages', () => {
    start(search.query, {after: search.next})
    list.focus()
  })
  const box = (label, placeholder) => input({type: 'search', 'aria-label': label, placeholder, oninput: ({target}) => target.value || find()})
  const [text, from] = [box('Containing', 'Containing text'), box('From', 'From: id, 14:30, 10m')]
  const searchForm = h('form', {class: 'bar search-form', role: 'search', onsubmit: find}, text, from, h('button', {}, 'Find'), feedback)
  find()

  function find(event) {
    event?.preventDefault()
    start(text.value.trim(), startOf(from.value))
  }

  function start(query, {after, firstSeq}) {
    search?.stop.abort()
    search = {stop: new AbortController(), query, matches: matcher(query), firstSeq, isForward: Boolean(after), waiting: [], read: 0, found: 0}
    list.replaceChildren()
    showState('reading')
    setPaused(false)
    follow(name, after || query ? {after: after || 'earliest'} : {tail: TAIL}, search.stop.signal, {event: onEvent, state: showState})
  }

  function showState(status, reason = '') {
    search.status = status
    setChildren(feedback, ...withInlineCode(reason))
    draw()
  }

  /**
   * @param {object} cluster @param {number} position Of the cluster's newest message.
   * @param {object | Error} [topic] Not older than `position`. Missing if it doesn't exist.
   */
  function update(cluster, position, topic) {
    isWritable = cluster.health.writable
    if (!(topic instanceof Error)) {
      const isRetentionChanged = JSON.stringify(topic?.retention) !== JSON.stringify(known?.topic?.retention)
      known = {topic, position}
      if (isRetentionChanged) dropDeleted(() => false)
    }
    draw()
  }

  /** Removes the rows of messages that the topic no longer has. Those that `shouldStay` selects are marked instead. */
  function dropDeleted(shouldStay) {
    if (!known) return
    const {topic} = known
    const isDeleted = ({position, seq, createdAt}) =>
      position <= known.position && (!topic || seq < topic.firstSeq || createdAt < topic.createdAt)

    const rows = [...list.querySelectorAll('[data-id]')]
    for (const row of rows.filter((row) => isDeleted(messageOfRow.get(row)))) {
      if (!shouldStay(row)) row.remove()
      else if (!row.querySelector('.warning')) row.querySelector('code').before(badge('not retained', 'warning'))
    }

    // Messages are deleted oldest first, so those that were pushed out of the list are gone too.
    const left = rows.filter((row) => row.parentNode).length
    if (left < rows.length) search.found = left + search.waiting.filter((event) => !noticeOf(event)).length
  }

  function onEvent(event) {
    timer ??= setTimeout(draw, DRAW_EVERY_MS)
    if (!noticeOf(event)) {
      if (event.event?.startsWith('repl.')) return
      if (search.firstSeq && Number(jsonField(event.data, 'seq')) < search.firstSeq) return
      search.read++
      if (!search.matches(event.data)) return
      search.found++
    } else if (noticeOf(event) === MISSED_MESSAGE_NOTICES.epoch) {
      Object.assign(search, {waiting: [], read: 0, found: 0})
      list.replaceChildren()
    }
    search.waiting.push(event)
    if (!search.isForward && search.waiting.length > ROWS_MAX) search.waiting.shift()
    if (search.isForward && search.found === ROWS_MAX) {
      search.next = event.id
      search.stop.abort()
      showState('')
    }
  }

  function draw() {
    clearTimeout(timer)
    timer = undefined
    const {query, isForward, status, waiting, read, next} = search
    const rows = isPaused ? [] : waiting.splice(0).map(rowOf)
    if (isForward) list.append(...rows)
    else list.prepend(...rows.reverse())
    while (!isForward && list.childElementCount > ROWS_MAX) list.lastChild.remove()
    // Rows don't vanish while they are being read, and a topic that keeps nothing still shows what passes through it.
    dropDeleted((row) => isPaused || row.firstChild.open || known.topic?.retention.maxMessages === 0)

    // A node that is cut off keeps its streams open, but gets no messages for them.
    const label = status === 'live' && !isWritable ? 'no writes' : status
    const {found} = search
    setChildren(state, label && badge(label, STATUS_TONES[label]))
    setAttributes(list, {'data-empty': waiting.length === 0 && emptyText(label, search)})
    setAttributes(later, {hidden: !next || isPaused})
    setChildren(counter, [
      query ? `${count(found)} of ${plural(read, 'message')}` : plural(found, 'message'),
      isForward ? 'oldest first' : found > ROWS_MAX ? `the newest ${ROWS_MAX}` : 'newest first',
      waiting.length && `${waiting.length}${!isForward && waiting.length === ROWS_MAX ? '+' : ''} waiting`,
    ].filter(Boolean).join(' · '))
  }

  function setPaused(shouldPause) {
    isPaused = shouldPause
    setChildren(pause, isPaused ? 'Resume' : 'Pause')
    setAttributes(pause, {class: isPaused && 'primary'})
    draw()
  }

  function rowOf(event) {
    const {data, id, event: type} = event
    if (noticeOf(event)) return h('li', {class: 'note'}, noticeOf(event))
    const parts = new Map(jsonFields(data))
    const value = parts.get('value')
    const createdAt = JSON.parse(parts.get('createdAt'))
    const expanded = h('div')
    const ontoggle = () => setChildren(expanded, h('pre', {}, highlightJson(prettyPrint(data))), button('Edit as new', () => copy(data)))
    // New rows would push the selected one out of sight.
    const onfocus = () => search.isForward || setPaused(true)
    const row = h('li', {'data-id': id}, h('details', {ontoggle},
      h('summary', {tabindex: '-1', onfocus},
        h('time', {datetime: createdAt}, dateTime(Date.parse(createdAt)) + createdAt.slice(-5, -1)),
        h('small', {}, `#${parts.get('seq')}`), type && badge(userText(type)),
        h('code', {}, highlightJson(value.slice(0, PREVIEW_CHARS)), value.length > PREVIEW_CHARS && '…')),
      expanded))
    messageOfRow.set(row, {position: Number(id.split('-')[1]), seq: Number(parts.get('seq')), createdAt})
    return row
  }

  return {
    element: panel('Messages', h('div', {class: 'bar'}, counter, state, later, pause), searchForm, list),
    update,
    close: () => search.stop.abort(),
  }
}

/** @param {string} status @param {{query: string, isForward: boolean}} search @returns {string | false} */
function emptyText(status, {query, isForward}) {
  if (status !== 'live') return status === 'reconnecting' && "Messages can't be read right now."
  if (query) return `No retained message${isForward ? ' from there on' : ''} contains this text.`
  return isForward ? 'No messages are retained from there on.' : 'No messages are retained.'
}

/** Arrow keys move among the rows, so that Tab can pass them all at once. @param {KeyboardEvent} event */
function moveFocus(event) {
  const by = {ArrowDown: 1, ArrowUp: -1}[event.key]
  if (!by) return
  event.preventDefault()
  const rows = [...event.currentTarget.querySelectorAll('summary')]
  rows[rows.findIndex((row) => row.parentNode.contains(event.target)) + by]?.focus()
}

/** @returns {string | false} The text of an event that is shown between the messages. */
function noticeOf({event, data, id}) {
  if (event !== 'repl.gap') return event === 'repl.topic' && 'The topic was deleted here.'
  const {reason, requested} = JSON.parse(data)
  const isAhead = reason === 'epoch' && requested?.split('-')[0] === id.split('-')[0]
  return MISSED_MESSAGE_NOTICES[isAhead ? 'ahead' : reason] ?? 'Messages are missing here.'
}
