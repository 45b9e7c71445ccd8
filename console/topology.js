// The cluster as a diagram: the leader, and which nodes are reachable.

import {Rows, setAttributes, setChildren, svg} from './dom.js'

const RADIUS = 44

/** Between the centres of neighbours. */
const DISTANCE = 176

/** More nodes than this stand in rows, without links: first the voters, then the learners, which are small. */
const CIRCLE_NODES_MAX = 7

/** Their scale, the distance between their centres, and how many stand in a row. */
const SMALL = {scale: 0.44, distance: 44, columns: 9}

/** @param {{state: string}} node */
export function isUp({state}) {
  return state === 'up' || state === 'draining'
}

/** A node's role while it is up, else its state; and its colour class. @returns {[string, string]} */
export function nodeLabel({state, role, ephemeral}) {
  if (state === 'up') return [ephemeral ? 'ephemeral' : role, role === 'leader' ? 'accent' : '']
  // It may go at any time.
  if (ephemeral) return [state, 'absent']
  return [state, state === 'down' ? 'critical' : 'warning']
}

/** Nodes on a circle, ordered by id, so that they stay in place when the leader changes. */
export function topologyDiagram() {
  const [links, discs] = [svg('g'), svg('g')]
  const element = svg('svg', {class: 'topology', role: 'img'}, links, discs)
  const rows = new Rows(discs, () => ({element: svg('g')}), drawNode)

  /** @param {object} cluster @param {object[]} members `finding`: worst health problem. @param {boolean} isBusy */
  function update(cluster, members, isBusy) {
    const isCircle = members.length <= CIRCLE_NODES_MAX
    const nodes = isCircle ? members.map((node, n) => ({...node, ...place(n, members.length)})) : inRows(members)
    const [[left, width], [top, height]] = ['x', 'y'].map((axis) => extent(nodes.map((node) => node[axis])))
    setAttributes(element, {
      viewBox: `${left} ${top} ${width} ${height}`,
      'aria-label': nodes.map((node) => `Node ${node.id}: ${nodeLabel(node)[0]}`).join('. '),
    })
    const leader = nodes.find((node) => node.id === cluster.leader && isUp(node))
    setChildren(links, ...nodes.filter((node) => isCircle && leader && node !== leader).map((node) => {
      const d = `M${leader.x} ${leader.y}L${node.x} ${node.y}`
      return svg('g', {class: `link to-${node.role} to-${node.state}`}, svg('path', {d}), isBusy && isUp(node) && svg('path', {class: 'flow', d}))
    }))
    rows.show(nodes, ({id}) => id)
  }

  return {element, update}
}

function inRows(members) {
  const [voters, learners] = [false, true].map((isLearner) => members.filter(({role}) => (role === 'learner') === isLearner))
  const centred = (n, count) => n - (count - 1) / 2
  const columns = Math.min(SMALL.columns, learners.length)
  return [
    ...voters.map((node, n) => ({...node, x: centred(n, voters.length) * 2 * (RADIUS + 8), y: 0})),
    ...learners.map((node, n) => ({
      ...node, isSmall: true, x: centred(n % columns, columns) * SMALL.distance, y: 2 * RADIUS + Math.floor(n / columns) * SMALL.distance,
    })),
  ]
}

function place(n, nodes) {
  const angle = (nodes === 2 ? Math.PI : -Math.PI / 2) - (2 * Math.PI * n) / nodes
  const radius = nodes === 1 ? 0 : (nodes > 3 ? 0.7 * DISTANCE : DISTANCE) / 2 / Math.sin(Math.PI / nodes)
  return {x: Math.round(1.15 * radius * Math.cos(angle)), y: Math.round(radius * Math.sin(angle))}
}

/** Start and length of an axis that has room for nodes at these places. */
function extent(places) {
  const [min, max] = [Math.min(...places), Math.max(...places)]
  const length = Math.max(max - min, DISTANCE / 2) + 2 * (RADIUS + 8)
  return [(min + max - length) / 2, length]
}

function drawNode({element}, node) {
  const [label, tone] = nodeLabel(node)
  const ring = {r: RADIUS, pathLength: 100}
  setAttributes(element, {class: `node ${label} ${(isUp(node) && node.finding?.status) || tone}`, transform: `translate(${node.x} ${node.y}) scale(${node.isSmall ? SMALL.scale : 1})`})
  setChildren(element,
    svg('circle', {class: 'halo', r: RADIUS + 8}),
    svg('circle', {class: 'track', ...ring}),
    svg('circle', {class: 'disc', r: RADIUS - 6}),
    ...(node.isSmall
      ? [svg('text', {class: 'name id', y: 12}, `${node.id}`)]
      : [svg('text', {class: 'name', y: -1}, `Node ${node.id}`), svg('text', {y: 15}, label)]),
    node.cpu && svg('circle', {class: 'cpu', ...ring, 'stroke-dasharray': `${Math.round(100 * node.cpu)} 100`}))
}
