// The open streams of all nodes.

import {badge, button, toggleGroup, heading, topicLink, userLink, userText} from './components.js'
import {Rows, h, setAttributes, setChildren} from './dom.js'
import {input, nameIn} from './form.js'
import {age, bytes, count, plural} from './format.js'
import {pages} from './pages.js'
import {revokeButton} from './revoke.js'
import {table} from './table.js'
import {isUp} from './topology.js'

const PAGE = 50

const PHASES = {
  // The client has seen messages on another node that this one has yet to apply.
  waiting: 'waiting for replication',
  // From the client's cursor up to when it connected.
  history: 'reading history',
  // It was live, but fell behind.
  'catching-up': 'catching up',
  live: 'live',
}

/** @returns {import('./console.js').View} */
export function streamsView() {
  let sample
  /** Empty ones are left out of the request. */
  const filters = {node: '', user: '', topic: '', slow: false}
  const summary = h('p', {class: 'summary'})
  const nodes = h('div', {class: 'tabs', role: 'group', 'aria-label': 'Nodes'})
  const nodeTabs = new Rows(nodes, (node) => ({element: button('', () => filterBy({node}))}), ({element}, {id, streams}) => {
    setAttributes(element, {'aria-pressed': String(id === filters.node)})
    setChildren(element, id ? `Node ${id} ` : 'All nodes ', badge(count(streams)))
  })
  const inputs = ['user', 'topic'].map((name) => input({
    type: 'search', 'aria-label': `Filter by ${name}`, placeholder: `Exact ${name} name`,
    oninput: ({target}) => filterBy({[name]: nameIn(target)}),
  }))
  const missing = h('p', {class: 'feedback warning', role: 'status'})
  const streams = streamsTable({name: 'Actions', kind: 'actions', cell: ({user}) => user && revokeButton(user)})
  const query = () => Object.fromEntries(Object.entries(filters).filter(([, value]) => value))
  const list = pages('streams', PAGE, () => ['/cluster/streams', query()], (page) => {
    setChildren(missing, missingText(page.unanswered))
    const none = Object.keys(query()).length > 0 ? 'No stream matches' : 'No streams are open'
    streams.show(page.streams, sample.now, page.unanswered.length > 0 ? `${none} on the nodes that answered.` : `${none}.`)
  }, () => {
    setChildren(missing)
    streams.show([])
  })

  function filterBy(change) {
    Object.assign(filters, change)
    if (!sample) return
    showCounts(sample)
    list.restart()
  }

  function showCounts({cluster, load, nodeLoads}) {
    setChildren(summary, `${plural(load.streams, 'stream')} ${cluster.nodes.every(isUp) ? 'in the cluster' : 'on reachable nodes'}`)
    nodeTabs.show([{id: '', ...load}, ...cluster.nodes.map(({id}) => ({id, ...nodeLoads[id]}))], ({id}) => id)
  }

  return {
    title: 'Streams',
    content: [
      heading('Streams', summary, toggleGroup('Filter', {All: false, 'Slow only': true}, false, (slow) => filterBy({slow})), revokeButton()),
      h('div', {class: 'tabs'}, nodes, h('a', {class: 'onward', href: '#/streams/revocations'}, 'Revocations')),
      h('div', {class: 'panel'}, h('header', {class: 'filters'}, ...inputs, missing), streams.element, list.element),
      h('small', {}, "A stream is slow if its client can't keep up. Other streams are not affected."),
    ],
    update(newest) {
      sample = newest
      showCounts(sample)
      list.refresh()
    },
  }
}

/** @param {number[]} nodes Those that didn't answer. @returns {string} */
function missingText(nodes) {
  if (nodes.length > 1) return `Nodes ${nodes.join(', ')} didn't answer, so their streams are missing.`
  return nodes.length > 0 ? `Node ${nodes[0]} didn't answer, so its streams are missing.` : ''
}

/** A table of streams on any nodes. @param {import('./table.js').Column[]} moreColumns */
export function streamsTable(...moreColumns) {
  const {element, show} = table('Streams', [
    {name: 'Subscriber', kind: 'long', cell: ({user, address}) => [user ? userLink(user) : 'Anonymous', h('small', {}, address)]},
    {name: 'Node', cell: ({node, id}) => [`Node ${node}`, h('small', {}, `#${id}`)]},
    {name: 'State', cell: stateOf},
    {name: 'Topics', kind: 'long', cell: topicsOf},
    {name: 'Open for', kind: 'number', cell: ({since, now}) => age((now - Date.parse(since)) / 1000)},
    {name: 'Sent', kind: 'number', cell: (stream) => bytes(stream.bytes)},
    {name: 'Behind', kind: 'number', cell: ({behind}) => behind && plural(behind, 'message')},
    ...moreColumns,
  ], ({node, id}) => `${node}-${id}`)
  return {
    element,
    /** @param {object[]} streams @param {number} now By a node's clock. @param {string} [emptyText] */
    show: (streams, now, emptyText) => show(streams.map((stream) => ({...stream, now})), emptyText),
  }
}

function stateOf({phase, slow, blockedMs}) {
  if (!slow) return badge(PHASES[phase], phase === 'live' ? 'ok' : '')
  return [badge('slow', 'warning'), h('small', {}, blockedMs >= 1000 ? `nothing read for ${age(blockedMs / 1000)}` : PHASES[phase])]
}

/** `match` has the topic patterns of a stream. */
function topicsOf({topics, match, more, watched: presenceWatches}) {
  const parts = [
    ...topics.map(topicLink), ...match.map((pattern) => userText(pattern)),
    more && `${count(more)} more`, presenceWatches && plural(presenceWatches, 'presence subscription'),
  ]
  return h('p', {class: 'chips'}, ...parts.map((part) => part && h('span', {}, part)))
}
