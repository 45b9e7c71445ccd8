// The first view: cluster-wide metrics, the nodes, and recent events.

import {chart, sparkline, timeRange, timeline} from './chart.js'
import {badge, heading, panel, withInlineCode, tile} from './components.js'
import {Rows, h, setChildren} from './dom.js'
import {age, bytes, count, duration, inLocalTime, dateTime, plural, rate} from './format.js'
import {statusIcon} from './health.js'
import {table} from './table.js'
import {isUp, nodeLabel, topologyDiagram} from './topology.js'

/** Nodes exchange their counts of applied messages once a second. Messages published within this time don't count as lag. */
const STATUS_DELAY_SECONDS = 2

const MESSAGES = {metric: 'messages', name: 'Messages', colour: 'accent'}
const DELIVERIES = {metric: 'deliveries', name: 'Deliveries', colour: 'teal'}

/** Label, line, format, and the text below the figure. */
const TILES = [
  ['Messages / s', MESSAGES, rate, messagesNote],
  ['Deliveries / s', DELIVERIES, rate, ({load}) => `${bytes(load.deliveredBytes)} / s`],
  ['Streams', {metric: 'streams', colour: 'teal'}, count, ({load}) => plural(load.connections, 'connection')],
  ['Publish latency', {metric: 'medianMicros', colour: 'violet'}, duration, ({load}) => (load.p99Micros ? `p99 ${duration(load.p99Micros)}` : 'no publishes')],
]

/** @param {{topicCount: number, load: {refused: number}}} sample @returns {Node | string} */
function messagesNote({topicCount, load}) {
  if (load.refused) return h('a', {href: '#/load'}, `${rate(load.refused)} publishes / s rejected`)
  return topicCount ? `in ${plural(topicCount, 'topic')}` : h('a', {href: '#/topics'}, 'Create a topic')
}

/** @type {import('./table.js').Column[]} Unreachable nodes show no metrics: they would be outdated. */
const COLUMNS = [
  {name: 'Node', kind: 'long', cell: ({id, clientUrl}) =>
    [h('a', {href: `${clientUrl}/console`}, `Node ${id}`), h('small', {}, clientUrl.replace(/^https?:\/\//, ''))]},
  {name: 'State', cell: (node) => [badge(...nodeLabel(node)), isUp(node) && node.finding && statusIcon(node.finding.status)]},
  {name: 'Log', cell: (node) => (isUp(node)
    ? [lagText(node), h('small', {}, `at ${node.applied.toLocaleString('en')}`)]
    : ['no response', h('small', {}, `for ${age((node.silentMs ?? 0) / 1000)}`)])},
  {name: 'Streams', kind: 'number', cell: ({load}) => [count(load?.streams), load && h('small', {}, plural(load.connections, 'connection'))]},
  {name: 'Deliveries / s', kind: 'number', cell: ({load}) => rate(load?.deliveries)},
  {name: 'CPU', kind: 'number', cell: ({cpu, cores}) => (cpu === undefined ? '–' : [`${Math.round(cpu * 100)} %`, h('small', {}, `of ${plural(cores, 'core')}`)])},
  {name: 'Free disk', kind: 'number', cell: ({diskFreeBytes, diskBytes}) => (diskBytes ? [bytes(diskFreeBytes), h('small', {}, `of ${bytes(diskBytes)}`)] : '–')},
  {name: 'Version', kind: 'number', cell: ({version}) => version || '–'},
]

/** @param {{lag?: number, lagTolerance: number}} node @returns {string} */
function lagText({lag, lagTolerance}) {
  if (lag === undefined) return 'lag unknown'
  return lag > lagTolerance ? `${count(lag)} behind` : 'up to date'
}

/**
 * How far a node has followed the leader's last report. Nodes report at different moments, so a follower with a newer
 * report would otherwise seem to be ahead.
 *
 * @param {{applied: number, lag?: number}} node @param {{applied: number}} leader
 */
function progress({applied, lag = 0}, leader) {
  const reached = Math.min(applied, leader.applied)
  return {applied: reached, lag: Math.min(lag, leader.applied - reached)}
}

/** @returns {import('./console.js').View} */
export function clusterView() {
  const summary = h('p', {class: 'summary'})
  const sparks = TILES.map(([, line]) => sparkline(line))
  const tiles = TILES.map(([label], n) => tile(label, sparks[n].element))
  const [throughput, health] = [chart('Throughput per second', [MESSAGES, DELIVERIES], rate), timeline()]
  throughput.element.append(health.element)
  const range = timeRange([...sparks, throughput, health])
  const diagram = topologyDiagram()
  const nodes = table('Nodes', COLUMNS, ({id}) => id)
  const eventList = h('ol', {class: 'events', tabindex: '0', 'aria-label': 'Events, newest first', 'data-empty': 'This node has recorded no events since it started.'})
  const events = new Rows(eventList, () => ({element: h('li')}), ({element}, {at, status, text}) =>
    setChildren(element, statusIcon(status), h('p', {}, ...withInlineCode(inLocalTime(text))), h('time', {}, dateTime(at))))

  return {
    title: 'Cluster',
    content: [
      heading('Cluster', summary, range.element),
      h('dl', {class: 'tiles'}, ...tiles.map(({element}) => element)),
      h('div', {class: 'columns'},
        throughput.element, panel('Replication', h('small', {}, 'Rings show CPU usage'), diagram.element),
        panel('Nodes', '', nodes.element), panel('Events', '', eventList)),
    ],
    update(sample, series) {
      const {cluster, load, nodeLoads} = sample
      const leader = cluster.nodes.find((node) => node.id === cluster.leader && isUp(node))
      const members = cluster.nodes.map((node) => ({
        ...node,
        ...(leader ? progress(node, leader) : {lag: undefined}),
        load: nodeLoads[node.id],
        // The node's worst health problem.
        finding: cluster.health.findings.find((finding) => finding.node === node.id),
        lagTolerance: STATUS_DELAY_SECONDS * load.messages,
      }))
      const leaderText = leader ? `node ${leader.id} leads` : 'no leader'
      setChildren(summary, `${members.filter(isUp).length} of ${plural(members.length, 'node')} up · ${leaderText} · term ${cluster.term}`)
      TILES.forEach(([, {metric}, format, more], n) => tiles[n].show(format(load[metric]), more(sample)))
      range.update(series, load)
      diagram.update(cluster, members, load.messages > 0)
      nodes.show([...members.filter(({ephemeral}) => !ephemeral), ...members.filter(({ephemeral}) => ephemeral)])
      events.show(series.events.toReversed(), ({at, id}) => `${at} ${id}`)
    },
  }
}
