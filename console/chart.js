// Charts of the last hour.

import {toggleGroup, panel} from './components.js'
import {h, setAttributes, setChildren, svg} from './dom.js'
import {age, timeOfDay} from './format.js'
import {STATUSES} from './health.js'
import {HOUR_MS} from './series.js'

/**
 * @typedef {{metric: string, name?: string, colour: 'accent' | 'teal' | 'violet'}} Line `metric` is a point's field.
 * @typedef {ReturnType<typeof frameOf>} Frame The points in the chosen time range, and the current `load` metrics.
 */

const MINUTE_MS = 60_000
const RANGES = {'5 min': 5 * MINUTE_MS, '15 min': 15 * MINUTE_MS, '1 hour': HOUR_MS}

/** Distances between the labels of the time axis. */
const STEPS_MS = [0.25, 0.5, 1, 2, 5, 10, 15].map((minutes) => minutes * MINUTE_MS)

/** More would blur a sparkline. */
const SPARK_POINTS = 60

/** Intervals between the labels of an axis. */
const AXIS_DIVISIONS = 4

/** Coordinates are percentages of a chart's width and height. */
const CANVAS = {viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true'}

/** Shared by all views. */
let rangeMs = HOUR_MS

/** A time range selector, which redraws these charts. @param {{draw: (frame: Frame) => void}[]} charts */
export function timeRange(charts) {
  let last
  function update(series, load) {
    last = [series, load]
    const frame = frameOf(series, load)
    setChildren(element.lastChild, longestRangeLabel(series))
    for (const {draw} of charts) draw(frame)
  }
  const element = toggleGroup('Time range', RANGES, rangeMs, (chosen) => {
    rangeMs = chosen
    if (last) update(...last)
  })
  return {element, update}
}

/**
 * A chart whose legend shows the current values, or those at the pointer, which the arrow keys also move.
 *
 * @param {string} title @param {Line[]} lines @param {(value?: number) => string} format
 */
export function chart(title, lines, format) {
  /** @type {Frame} */
  let frame
  /** The time at the pointer. */
  let pointerTime
  const legend = h('p', {class: 'legend'})
  const canvas = svg('svg', CANVAS)
  const [values, times, cursor] = ['values', 'times', 'cursor'].map((name) => h('div', {class: name, 'aria-hidden': 'true'}))
  const plot = h('div', {
    class: 'plot', role: 'slider', tabindex: '0', 'aria-label': `Time in the chart: ${title}`, 'aria-valuenow': 100,
    onpointermove: ({offsetX}) => point(frame?.start + (frame?.span * offsetX) / plot.clientWidth),
    onpointerleave: () => point(),
    onblur: () => point(),
    onkeydown(event) {
      const steps = {ArrowLeft: -1, ArrowRight: 1, PageUp: -12, PageDown: 12, Home: -Infinity, End: Infinity}[event.key]
      if (!steps || !frame) return
      event.preventDefault()
      point(Math.max(frame.start, Math.min(frame.end, (pointerTime ?? frame.end) + steps * frame.intervalMs)))
    },
  }, values, canvas, times, cursor)

  function point(time) {
    if (!frame) return
    pointerTime = time
    const distance = ({at}) => Math.abs(at - time)
    const nearest = time && frame.points.toSorted((one, other) => distance(one) - distance(other))[0]
    setChildren(legend, ...lines.map(({metric, name = '', colour}) =>
      h('span', {class: colour}, `${name} `, h('strong', {}, format((nearest ?? frame.load)[metric])), ' ')))
    const x = nearest ? frame.x(nearest.at) : 100
    setAttributes(cursor, {hidden: !nearest, '--x': `${x}%`})
    setChildren(cursor, nearest && h('span', {}, timeOfDay(nearest.at)))
    setAttributes(plot, {'aria-valuenow': x, 'aria-valuetext': nearest ? `${timeOfDay(nearest.at)}: ${legend.textContent}` : 'now'})
  }

  function draw(newest) {
    frame = newest
    const step = roundUp(highest(frame, lines) / AXIS_DIVISIONS)
    setChildren(values, ...Array.from({length: AXIS_DIVISIONS + 1}, (_, n) => h('span', {}, n ? format(n * step) : '0')))
    if (frame.points.some((point) => lines.some(({metric}) => point[metric] > AXIS_DIVISIONS * step))) values.lastChild.prepend('≥ ')
    setChildren(times, ...ticks(frame))
    setChildren(canvas, ...bands(frame), ...lines.map((line) => curve(frame, line, AXIS_DIVISIONS * step)))
    point(pointerTime)
  }

  return {element: panel(title, legend, plot), draw}
}

/** A sparkline, to be shown with a figure. @param {Line} line */
export function sparkline(line) {
  const element = svg('svg', {class: 'spark', ...CANVAS})
  function draw(fullFrame) {
    const frame = averaged(fullFrame, line)
    setChildren(element, curve(frame, line, 1.1 * highest(frame, [line]) || 1))
  }
  return {element, draw}
}

/** The health over time, as a strip to put below a chart. */
export function timeline() {
  const [canvas, legend] = [svg('svg', CANVAS), h('p', {class: 'legend'})]
  function draw(frame) {
    setChildren(canvas, ...bands(frame))
    setChildren(legend, ...Object.entries(STATUSES).map(([status, {label}]) => {
      const seconds = (frame.points.filter((point) => point.status === status).length * frame.intervalMs) / 1000
      return seconds && h('span', {class: status}, `${label} `, h('strong', {}, age(seconds)))
    }))
  }
  return {element: h('div', {class: 'timeline'}, canvas, legend), draw}
}

/** The longest range is the whole history, which is less than an hour after a node has started. */
function longestRangeLabel({points}) {
  const isShort = points.length > 0 && points.at(-1).at - points[0].at < HOUR_MS - MINUTE_MS
  return isShort ? `Since ${timeOfDay(points[0].at).slice(0, 5)}` : '1 hour'
}

/** The points in the chosen range. The longest range shrinks to the history, but spans at least a minute. */
function frameOf({points: all, intervalMs}, load) {
  const end = all.at(-1)?.at ?? Date.now()
  const points = all.filter(({at}) => at >= end - rangeMs)
  const span = rangeMs < HOUR_MS ? rangeMs : Math.min(HOUR_MS, Math.max(MINUTE_MS, end - (all[0]?.at ?? end)))
  const start = end - span
  return {points, intervalMs, load, start, end, span, x: (at) => Math.max(0, (100 * (at - start)) / span).toFixed(2)}
}

/** Downsamples by averaging. Buckets are aligned to the clock, so that a line keeps its shape as it moves. */
function averaged(frame, {metric}) {
  const intervalMs = frame.intervalMs * Math.ceil(frame.points.length / SPARK_POINTS)
  if (intervalMs <= frame.intervalMs) return frame
  const groups = Map.groupBy(frame.points.filter((point) => point[metric] !== undefined), ({at}) => Math.floor(at / intervalMs))
  const points = [...groups.values()].map((group, n) =>
    ({at: group.at(n ? -1 : 0).at, [metric]: group.reduce((sum, point) => sum + point[metric], 0) / group.length}))
  return {...frame, intervalMs, points}
}

/** The highest value to make room for. Rare peaks of latency are cut off: one would flatten all the rest for an hour. */
function highest({points}, lines) {
  return Math.max(...lines.map(({metric}) => {
    const values = points.flatMap((point) => point[metric] ?? []).sort((one, other) => other - one)
    return Math.min(values[0], metric.endsWith('Micros') ? 3 * values[Math.floor(values.length / 20)] : Infinity) || 0
  }))
}

function curve(frame, {metric, colour}, top) {
  const place = (point) => `${frame.x(point.at)} ${Math.max(0, 100 - (100 * point[metric]) / top).toFixed(1)}`
  const known = runs(frame, (point) => point[metric] === undefined).filter(([first]) => first[metric] !== undefined)
  // `h0` makes a dot of a single point.
  const line = (run) => `M${run.map(place).join('L')}h0`
  return svg('g', {class: colour},
    svg('path', {class: 'area', d: known.map((run) => `${line(run)}V100H${frame.x(run[0].at)}Z`).join('')}),
    svg('path', {class: 'line', d: known.map(line).join('')}))
}

function bands(frame) {
  return runs(frame, ({status}) => status).map((run) =>
    svg('path', {class: `band ${run[0].status}`, d: `M${frame.x(run[0].at - frame.intervalMs)} 0v100H${frame.x(run.at(-1).at)}V0Z`}))
}

/** Splits the points where their kind changes, and where some are missing. */
function runs({points, intervalMs}, kindOf) {
  const found = []
  points.forEach((point, n) => {
    const last = points[n - 1]
    if (!last || kindOf(last) !== kindOf(point) || point.at - last.at > 2.5 * intervalMs) found.push([])
    found.at(-1).push(point)
  })
  return found
}

function ticks({start, end, span, x}) {
  const step = STEPS_MS.find((step) => span / step <= AXIS_DIVISIONS + (step < MINUTE_MS ? 0 : 1))
  const labels = []
  for (let at = Math.ceil(start / step) * step; at < end - span / 25; at += step) {
    labels.push(h('span', {'--x': `${x(at)}%`}, timeOfDay(at).slice(0, step < MINUTE_MS ? 8 : 5)))
  }
  return labels
}

/** Rounds up to a round number for an axis label. */
function roundUp(value) {
  const round = [1, 2, 3, 5, 10, 15, 20, 25, 30, 40, 50, 60, 80].find((bound) => bound >= value)
  return round ?? 10 * roundUp(value / 10)
}
