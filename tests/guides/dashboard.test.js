// Runs each query of deploy/grafana/repl.json in Prometheus, for a cluster that is first alone, and then beside a second one.
import assert from 'node:assert/strict'
import {mkdtempDisposableSync, readFileSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'

import {freePorts} from '../browser/support/broker.js'
import {skipWithout} from '../browser/support/proxy.js'
import {LAYOUTS, NODES, targetLabels, withLabels} from './support/two-clusters.js'
import {Workspace} from './support/workspace.js'

const DASHBOARD = JSON.parse(readFileSync(new URL('../../deploy/grafana/repl.json', import.meta.url), 'utf8'))
const VARIABLES = DASHBOARD.templating.list.filter(({type}) => type === 'query')
const QUERIES = DASHBOARD.panels.flatMap(({targets}) => targets.map(({expr}) => expr))
const METRICS = new Set(QUERIES.join().match(/repl_\w+/g))

const skip = skipWithout('prometheus') || skipWithout('promtool')

/** Each situation has a period of its own, so long that no query sees the samples of the one before. */
const PERIOD_SECONDS = 600

/** The times of the samples within a period. Queries run at the last one. */
const SAMPLE_SECONDS = [0, 30, 60]

test('every panel names its cluster', () => {
  for (const {title} of DASHBOARD.panels) assert.match(title, /: \$\{cluster:raw\} \$\{namespace:raw\} \$job$/)
})

test('the dashboard offers each cluster, and a second cluster changes none of its panels', {skip}, async (t) => {
  const periods = Object.values(LAYOUTS).flatMap(([first, second]) => [[first], [first, second]])
  const query = await startPrometheus(t, periods)

  for (const [index, [layout, clusters]] of Object.entries(LAYOUTS).entries()) {
    const [alone, together] = [2 * index, 2 * index + 1]
    await t.test(layout, async () => {
      const selections = clusters.map(({job, namespace = '', cluster = ''}) => ({job, namespace, cluster}))
      assert.deepEqual(new Set(await offeredSelections((text) => query(text, together))), new Set(selections))

      for (const template of QUERIES) {
        const text = interpolate(template, selections[0])
        const expected = await query(text, alone)
        assert.notEqual(expected.length, 0, text)
        assert.deepEqual(new Set(await query(text, together)), new Set(expected), text)
      }
    })
  }
})

/** All combinations of values that a user can choose for the variables. Each variable depends on those before it. */
async function offeredSelections(query) {
  let selections = [{}]
  for (const variable of VARIABLES) {
    const extended = []
    for (const selection of selections) {
      for (const {metric} of await query(interpolate(/^query_result\((.+)\)$/.exec(variable.query)[1], selection))) {
        // Grafana applies the variable's regular expression to each series in this form.
        const [, value] = new RegExp(variable.regex.slice(1, -1)).exec(withLabels('', metric))
        extended.push({...selection, [variable.name]: value})
      }
    }
    selections = extended
  }
  return selections
}

function interpolate(text, selection) {
  const values = {...selection, __rate_interval: '2m', __range: '2m'}
  return text.replaceAll(/\$(\w+)/g, (_, name) => values[name])
}

/** Starts a Prometheus that has the samples of these clusters in each period. Returns a function that runs a query in a period. */
async function startPrometheus(t, periods) {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'repl-dashboard-'))
  const file = join(directory.path, 'samples.txt')
  writeFileSync(file, [...periods.flatMap(samples), '# EOF\n'].join('\n'))

  const workspace = await Workspace.create(t)
  const address = `127.0.0.1:${await freePorts()}`
  const server = workspace.runInTerminal(`promtool tsdb create-blocks-from openmetrics '${file}' series
    touch prometheus.yml
    prometheus --config.file prometheus.yml --storage.tsdb.path series --web.listen-address ${address}`)
  await server.waitForOutput('Server is ready')

  return async (query, period) => {
    const time = period * PERIOD_SECONDS + SAMPLE_SECONDS.at(-1)
    const response = await fetch(`http://${address}/api/v1/query?${new URLSearchParams({query, time})}`)
    const {data, error} = await response.json()
    assert.ifError(error)
    return data.result.map(({metric, value: [, value]}) => ({metric, value}))
  }
}

/** The samples of one period in OpenMetrics. The second cluster has higher values, so it would change any sum or maximum. */
function samples(clusters, period) {
  const targets = clusters.flatMap((cluster, index) => NODES.map((node) => ({labels: targetLabels(cluster, node), level: index + 1})))
  return SAMPLE_SECONDS.flatMap((seconds) =>
    targets.flatMap(({labels, level}) =>
      [...METRICS]
        .flatMap((metric) => Object.entries(seriesOf(metric, level, seconds)))
        .map(([series, value]) => `${withLabels(series, labels)} ${value} ${period * PERIOD_SECONDS + seconds}`),
    ),
  )
}

/** The series of a metric with their values. Node 3 is down at level 1, and durations are longer at level 2. */
function seriesOf(metric, level, seconds) {
  if (metric === 'repl_node_up') return {[`${metric}{node="3"}`]: level - 1}
  if (metric === 'repl_stream_resumes_total') return {[`${metric}{result="gap"}`]: level * seconds}
  if (metric === 'repl_health_finding') return {[`${metric}{code="disk_low",node="${level}"}`]: 1}
  if (metric.endsWith('_bucket')) {
    return Object.fromEntries([1, 2, Infinity].map((bound) => [`${metric}{le="${bound === Infinity ? '+Inf' : bound}"}`, bound >= level ? seconds : 0]))
  }
  return {[metric]: level * seconds}
}
