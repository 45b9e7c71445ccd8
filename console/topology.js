// The cluster as a diagram: the leader, and which nodes are reachable.

import {Rows, setAttributes, setChildren, svg} from './dom.js'

const RADIUS = 44

/** Between the centres of neighbours. */
const DISTANCE = 176

/** @param {{state: string}} node */
export function isUp({state}) {
  return state === 'up' || state === 'draining'
}

/** A node's role while it is up, else its state; and its colour class. @returns {[string, string]} */
export function nodeLabel({state, role}) {
  if (state === 'up') return [role, role === 'leader' ? 'accent' : '']
  return [state, state === 'down' ? 'critical' : 'warning']
}

/** Nodes on a circle, ordered by id, so that they stay in place when the leader changes. */
export function topologyDiagram() {
  const [links, discs] = [svg('g'), svg('g')]
  const element = svg('svg', {class: 'topology', role: 'img'}, links, discs)
  const rows = new Rows(discs, () => ({element: svg('g')}), drawNode)

  /** @param {object} cluster @param {object[]} members `finding`: worst health problem. @param {boolean} isBusy */
  function update(cluster, members, isBusy) {
    const nodes = members.map((node, n) => ({...node, ...place(n, members.length)}))
    const [[left, width], [top, height]] = ['x', 'y'].map((axis) => extent(nodes.map((node) => node[axis])))
    setAttributes(element, {
      viewBox: `${left} ${top} ${width} ${height}`,
      'aria-label': nodes.map((node) => `Node ${node.id}: ${nodeLabel(node)[0]}`).join('. '),
    })
    const leader = nodes.find((node) => node.id === cluster.leader && isUp(node))
    setChildren(links, ...nodes.filter((node) => leader && node !== leader).map((node) => {
      const d = `M${leader.x} ${leader.y}L${node.x} ${node.y}`
      return svg('g', {class: `link to-${node.role} to-${node.state}`}, svg('path', {d}), isBusy && isUp(node) && svg('path', {class: 'flow', d}))
    }))
    rows.show(nodes, ({id}) => id)
  }

  return {element, update}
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
  setAttributes(element, {class: `node ${label} ${(isUp(node) && node.finding?.status) || tone}`, transform: `translate(${node.x} ${node.y})`})
  setChildren(element,
    svg('circle', {class: 'halo', r: RADIUS + 8}),
    svg('circle', {class: 'track', ...ring}),
    svg('circle', {class: 'disc', r: RADIUS - 6}),
    svg('text', {class: 'name', y: -1}, `Node ${node.id}`),
    svg('text', {y: 15}, label),
    node.cpu && svg('circle', {class: 'cpu', ...ring, 'stroke-dasharray': `${Math.round(100 * node.cpu)} 100`}))
}
