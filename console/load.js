// Throughput, latency and connections of the whole cluster over the last hour, and each node's share.

import {chart, timeRange} from './chart.js'
import {heading, panel} from './components.js'
import {h} from './dom.js'
import {bytes, count, duration, rate} from './format.js'
import {table} from './table.js'

/** Title, format, and for each line its field, colour and name. */
const CHARTS = [
  ['Stored per second', rate, ['messages', 'accent', 'Messages']],
  ['Publishes per second', rate, ['publishes', 'accent', 'Accepted'], ['refused', 'violet', 'Rejected']],
  ['Delivered per second', rate, ['deliveries', 'teal', 'Messages']],
  ['Publish latency', duration, ['medianMicros', 'violet', 'Median'], ['p99Micros', 'teal', 'p99']],
  ['Disk latency', duration, ['fsyncMicros', 'violet', 'Mean fsync']],
  ['Clients', count, ['streams', 'teal', 'Streams'], ['connections', 'accent', 'Connections']],
  ['Slow streams per second', rate, ['behind', 'teal', 'Fell behind'], ['stalled', 'violet', 'Disconnected']],
]

const METRICS = [
  ['Publishes / s', 'publishes', rate], ['Refused / s', 'refused', rate],
  ['Median', 'medianMicros', duration], ['p99', 'p99Micros', duration],
  ['Fsync', 'fsyncMicros', duration], ['Deliveries / s', 'deliveries', rate], ['Sent / s', 'deliveredBytes', bytes],
]

/** @returns {import('./console.js').View} */
export function loadView() {
  const charts = CHARTS.map(([title, format, ...lines]) => chart(title, lines.map(([metric, colour, name]) => ({metric, colour, name})), format))
  const range = timeRange(charts)
  const nodes = table('Load by node', [
    {name: 'Node', cell: ({id}) => `Node ${id}`},
    ...METRICS.map(([name, metric, format]) => ({name, kind: 'number', cell: (load) => format(load[metric])})),
  ], ({id}) => id)

  return {
    title: 'Load',
    content: [
      heading('Load', h('p', {class: 'summary'}, 'The charts cover the whole cluster. Unhealthy periods are shaded.'), range.element),
      h('div', {class: 'halves'}, ...charts.map(({element}) => element)),
      panel('By node', '', nodes.element),
    ],
    update({cluster, load, nodeLoads}, series) {
      range.update(series, load)
      nodes.show(cluster.nodes.map(({id}) => ({id, ...nodeLoads[id]})))
    },
  }
}
