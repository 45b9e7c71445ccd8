// The lists of topics and of policies (default settings by name pattern), and a form to create a topic.

import {request} from './api.js'
import {badge, button, heading, meter, tabs, topicHref, topicLink} from './components.js'
import {h, setChildren} from './dom.js'
import {dialog, field, input, nameIn} from './form.js'
import {bytes, count, plural, rate} from './format.js'
import {stringifySettings} from './json.js'
import {pages} from './pages.js'
import {policiesPanel} from './policies.js'
import {rates} from './series.js'
import {retentionText, settingsFields} from './settings.js'
import {table} from './table.js'

/** Topics per page, if there are more than the node's status sample contains. */
const PAGE = 100

/** Wait for further typing before a search. */
const DEBOUNCE_MS = 200

const numberColumn = (name, key, format) =>
  ({name, kind: 'number', cell: (topic) => format(topic[key], topic), compare: (one, other) => (other[key] ?? 0) - (one[key] ?? 0)})

/** @type {import('./table.js').Column[]} */
const COLUMNS = [
  // A topic has `ended` once a final message has closed it.
  {name: 'Topic', kind: 'long', compare: (one, other) => (one.name < other.name ? -1 : 1), cell: ({name, presence, ended}) =>
    [topicLink(name), presence && badge('presence'), ended && badge('ended')]},
  numberColumn('Messages / s', 'rate', (value, {share}) => [rate(value), meter(share)]),
  numberColumn('Retained', 'messages', count),
  numberColumn('Size', 'bytes', bytes),
  numberColumn('Streams', 'streams', (value, {scope}) => [count(value), scope && h('small', {}, scope)]),
  {name: 'Retention', kind: 'long', cell: ({retention}) => h('small', {}, retentionText(retention))},
]

/** @returns {import('./console.js').View} */
export function topicsView() {
  /** The filter of the topics shown. Lags behind the input while the user types. */
  let query = ''
  let sample
  let topics = []
  let perSecond = new Map()
  /** @type {Map<string, number | undefined> | undefined} Streams on all nodes, by topic. */
  let streams
  let isCounting = false
  let pagedAt
  let timer
  const filter = input({type: 'search', 'aria-label': 'Filter by name', placeholder: 'Filter by name', oninput: search})
  const summary = h('p', {class: 'summary', role: 'status'})
  const rows = table('Topics', COLUMNS, ({name}) => name)
  const list = pages('topics', PAGE, () => ['/topics', {prefix: query}], showPage, clearPage)
  const policies = policiesPanel()
  const content = [
    heading('Topics', summary, button('New topic…', () => createTopic(), {class: 'primary'})),
    ...tabs({
      'All topics': h('div', {class: 'panel'}, h('header', {}, filter), rows.element, list.element),
      Policies: policies.element,
    }, policies.refresh),
  ]

  /** Whether there are more topics than a sample contains. The node then filters them, by prefix. */
  function hasMore() {
    return sample.topicCount > sample.topics.length
  }

  function search() {
    clearTimeout(timer)
    if (sample && hasMore()) timer = setTimeout(applyFilter, DEBOUNCE_MS)
    else applyFilter()
  }

  function applyFilter() {
    query = nameIn(filter)
    if (!sample) return
    if (hasMore()) list.restart()
    else showSample()
  }

  function showSample() {
    topics = sample.topics.filter(({name}) => name.includes(query))
    setChildren(summary, query ? `${count(topics.length)} of ${plural(sample.topicCount, 'topic')}` : plural(sample.topicCount, 'topic'))
    draw()
  }

  /** Pages contain no rates. They are computed from the previous load. */
  function showPage(page, {isSinglePage, query: pageQuery}) {
    const at = performance.now()
    perSecond = rates(topics, page.topics, (at - pagedAt) / 1000)
    pagedAt = at
    topics = page.topics
    countStreams(pageQuery)
    const all = plural(sample.topicCount, 'topic')
    setChildren(summary, !query ? `${all}, by name.` : isSinglePage ? `${count(topics.length)} of ${all} begin with ${query}` : `Topics that begin with ${query}, of ${all}`)
    draw()
  }

  function clearPage() {
    topics = []
    setChildren(summary)
    rows.show([])
  }

  /** Apart from the list, and one request at a time: it may wait for nodes that are down. */
  async function countStreams(pageQuery = []) {
    if (isCounting) return
    isCounting = true
    const page = await request('GET', `/topics?${new URLSearchParams([...pageQuery, ['count', 'cluster']])}`).catch(() => undefined)
    isCounting = false
    streams = new Map(page?.topics.map(({name, clusterSubscribers}) => [name, clusterSubscribers]))
    if (topics.length > 0) draw()
  }

  /** The cluster's count needs a permission for the topic, and all nodes. A sample's node is known, but a page's is not. */
  function streamsOf({name, subscribers}) {
    const total = streams?.get(name)
    if (!streams || total !== undefined) return {streams: total}
    if (hasMore()) return {scope: streams.has(name) && "a node didn't answer"}
    return {streams: subscribers, scope: `on node ${sample.cluster.node}`}
  }

  function draw() {
    const busiest = Math.max(...perSecond.values())
    const rated = topics.map((topic) =>
      ({...topic, ...streamsOf(topic), rate: perSecond.get(topic.name), share: perSecond.get(topic.name) / busiest}))
    rows.show(rated, query ? 'No topic matches.' : 'No topics yet. Create one, and publish to it from here.')
  }

  function update(newest, series) {
    sample = newest
    if (!policies.element.hidden) policies.refresh()
    if (hasMore()) return list.refresh()
    list.hide()
    perSecond = series.topics
    showSample()
    countStreams()
  }

  return {title: 'Topics', content, update, close: () => clearTimeout(timer)}
}

/** Asks for settings, creates a topic, and opens it. @param {string} [suggested] Its name. */
export function createTopic(suggested) {
  const name = input({required: true, placeholder: 'orders:1042', value: suggested})
  const settings = settingsFields('topic')
  dialog({
    title: 'New topic',
    text: 'The topic keeps its newest messages within all of these limits. Defaults come from the policy that matches its name, or from the node.',
    fields: [field('Name', name), settings.element],
    submitLabel: 'Create',
    async action() {
      const topic = await request('POST', '/topics', stringifySettings({name: nameIn(name), ...settings.read()}))
      location.hash = topicHref(topic.name)
    },
  })
}
