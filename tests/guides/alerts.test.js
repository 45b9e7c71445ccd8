// Evaluates each rule of deploy/prometheus/alerts.yml with promtool, for two clusters in each layout.
import assert from 'node:assert/strict'
import {spawnSync} from 'node:child_process'
import {mkdtempDisposableSync, readFileSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {skipWithout} from '../browser/support/proxy.js'
import {identity, LAYOUTS, NODES, targetLabels, withLabels} from './support/two-clusters.js'

const RULE_FILE = fileURLToPath(new URL('../../deploy/prometheus/alerts.yml', import.meta.url))
const RULES = new Map(readFileSync(RULE_FILE, 'utf8').split('- alert: ').slice(1).map((text) => [text.split('\n')[0], text]))

const skip = skipWithout('promtool')

/** How long a scenario lasts: the longest `for`, after the time that a rate needs. */
const MINUTES = 20

// Series have one sample a minute, in promtool's notation.
const constant = (value) => `${value}+0x${MINUTES}`
const rising = (perMinute) => `0+${perMinute}x${MINUTES}`

/** A healthy node has so much traffic that it would dilute the errors of another cluster. */
const healthy = (node) => ({
  up: constant(1),
  repl_writable: constant(1),
  repl_raft_has_leader: constant(1),
  repl_raft_term: constant(1),
  repl_outbox_lag_seconds: constant(0),
  repl_clock_offset_seconds: constant(0),
  repl_log_fsync_duration_seconds_sum: rising(1),
  repl_log_fsync_duration_seconds_count: rising(1000),
  repl_http_certificate_expiry_timestamp_seconds: constant(1e9),
  'repl_http_requests_total{status="2xx"}': rising(1e6),
  ...Object.fromEntries(NODES.filter((other) => other !== node).map((other) => [`repl_node_up{node="${other}"}`, constant(1)])),
})

// A fault has the `alert` that it raises, the `series` that it changes at each node, and that alert's `labels` beside the cluster's.

/** A fault that only node 1 reports. */
const local = (alert, series, labels = (cluster) => targetLabels(cluster, 1)) => ({alert, series: {1: series}, labels})

/** A fault that all nodes report. */
const shared = (alert, series, labels = {}) => ({alert, series: {1: series, 2: series, 3: series}, labels: () => labels})

const finding = (code, node = '') => ({[`repl_health_finding{code="${code}",node="${node}"}`]: constant(1)})
const clusterFinding = (alert, code) => shared(alert, finding(code))
const nodeFinding = (alert, code) => shared(alert, finding(code, 1), {node: '1'})
const instanceOnly = (cluster) => ({instance: targetLabels(cluster, 1).instance})

const NODE_3_UNREACHABLE = {'repl_node_up{node="3"}': constant(0)}

/** Each fault also meets the next one in the other cluster, so those that could mask each other are neighbours. */
const FAULTS = [
  local('ReplNodeDown', {up: constant(0)}),
  {alert: 'ReplMemberDown', series: {1: NODE_3_UNREACHABLE, 2: NODE_3_UNREACHABLE}, labels: () => ({node: '3'})},
  local('ReplNoLeader', {repl_raft_has_leader: constant(0)}),
  local('ReplNoLeader', {repl_writable: constant(0)}),
  local('ReplNodeCutOff', {repl_writable: constant(0), ...finding('node_cut_off', 1)}, () => ({node: '1'})),
  local('ReplTwoClusters', finding('two_clusters'), instanceOnly),
  nodeFinding('ReplRolloutHeld', 'rollout_held'),
  nodeFinding('ReplNodeBehind', 'node_lags'),
  nodeFinding('ReplDiskFull', 'disk_full'),
  shared('ReplSpaceLow', finding('disk_low', 1), {code: 'disk_low', node: '1'}),
  shared('ReplSpaceLow', finding('total_limit'), {code: 'total_limit'}),
  shared('ReplPublishesRefused', {'repl_http_problems_total{code="storage-full"}': rising(1)}),
  clusterFinding('ReplPublishesRefused', 'publishes_refused'),
  nodeFinding('ReplStoreDamaged', 'store_damaged'),
  nodeFinding('ReplDataDiffers', 'data_differs'),
  nodeFinding('ReplStoreSetAside', 'store_set_aside'),
  nodeFinding('ReplBackupStalled', 'backup_stalled'),
  nodeFinding('ReplEraseOverdue', 'erase_overdue'),
  nodeFinding('ReplMemoryLow', 'memory_low'),
  nodeFinding('ReplDiskStalled', 'disk_stalled'),
  nodeFinding('ReplConnectionLimit', 'connection_limit'),
  clusterFinding('ReplStreamHeadroomLow', 'stream_headroom_low'),
  nodeFinding('ReplLimitReached', 'limit_reached'),
  nodeFinding('ReplRequestFlood', 'request_flood'),
  nodeFinding('ReplSignInFails', 'issuer_unreachable'),
  clusterFinding('ReplOutboxFails', 'outbox_failing'),
  local('ReplOutboxFails', {repl_outbox_lag_seconds: constant(61)}, () => ({})),
  clusterFinding('ReplOutboxRowsRefused', 'outbox_rows_refused'),
  clusterFinding('ReplWebhookFails', 'webhook_failing'),
  clusterFinding('ReplWebhookLostMessages', 'webhook_messages_lost'),
  clusterFinding('ReplPresenceLogMissing', 'presence_log_lost'),
  clusterFinding('ReplTopicsRunOut', 'topic_limit'),
  clusterFinding('ReplMembersRunOut', 'member_limit'),
  clusterFinding('ReplRoomFull', 'room_full'),
  clusterFinding('ReplTicketsRunOut', 'ticket_limit'),
  clusterFinding('ReplSubscriptionsRunOut', 'subscription_limit'),
  clusterFinding('ReplRevocationsRunOut', 'revocation_limit'),
  clusterFinding('ReplSettingsDiffer', 'settings_differ'),
  clusterFinding('ReplPoliciesNotSet', 'policies_not_set'),
  nodeFinding('ReplRemovedNode', 'removed_node'),
  nodeFinding('ReplPeerUnreachable', 'peer_unreachable'),
  nodeFinding('ReplNameUnresolved', 'name_unresolved'),
  local('ReplJoinAddressReused', finding('join_address_reused'), instanceOnly),
  nodeFinding('ReplTaskRestarted', 'task_restarted'),
  local('ReplLeaderChanges', {repl_raft_term: rising(1)}),
  local('ReplSlowDisk', {repl_log_fsync_duration_seconds_sum: rising(60)}),
  local('ReplErrors', {'repl_http_requests_total{status="5xx"}': rising(1), 'repl_http_requests_total{status="2xx"}': rising(9)}, instanceOnly),
  local('ReplSubscribersBehind', {repl_subscriptions_behind_total: rising(120)}),
  local('ReplConnectionsRefused', {'repl_http_connections_closed_total{reason="full"}': rising(1)}, (cluster) => ({...targetLabels(cluster, 1), reason: 'full'})),
  local('ReplClockWrong', {repl_clock_offset_seconds: constant(-11)}),
  local('ReplCertificateExpires', {repl_http_certificate_expiry_timestamp_seconds: constant(86_400)}),
  local('ReplCertificateExpires', {repl_peer_certificate_expiry_timestamp_seconds: constant(86_400)}),
  nodeFinding('ReplFileRejected', 'file_rejected'),
]

test('every rule has a fault in this test', () => {
  assert.deepEqual(new Set(FAULTS.map(({alert}) => alert)), new Set(RULES.keys()))
})

test('a fault raises its alert for its own cluster only, whether the other cluster is healthy or has another fault', {skip}, () => {
  const scenarios = FAULTS.flatMap((fault, index) => [scenario(fault), scenario(fault, FAULTS[(index + 1) % FAULTS.length])])
  promtool(scenarios, '5m')
})

test('every summary names its cluster as that of ReplNodeDown does', () => {
  const [beginning] = /summary: >-\n.+\n/.exec(RULES.get('ReplNodeDown'))
  for (const [alert, rule] of RULES) assert.ok(rule.includes(beginning), alert)
})

test('a dead node is reported with the name of its cluster, even if the whole cluster has been down for a day', {skip}, () => {
  const minutes = 25 * 60
  const neverUp = {up: `0+0x${minutes}`}
  const diedLongAgo = {up: `1 0+0x${minutes}`, repl_writable: '1'}
  const cases = [
    [{job: 'repl'}, neverUp, 'repl'],
    [{job: 'repl', cluster: 'staging'}, neverUp, 'staging/repl'],
    [{job: 'chat', namespace: 'shop', container: 'repl'}, neverUp, 'shop/chat'],
    [{job: 'broker', namespace: 'shop', cluster: 'east'}, diedLongAgo, 'east/shop/broker'],
  ]
  const otherPrograms = [{job: 'postgres'}, {job: 'broker', namespace: 'mail', cluster: 'east'}, {job: 'broker', namespace: 'shop'}]

  const input = [...cases, ...otherPrograms.map((labels) => [labels, neverUp])].flatMap(([cluster, series]) => inputSeries(cluster, 1, series))
  const alerts = cases.map(([cluster, , name]) => ({
    exp_labels: {...targetLabels(cluster, 1), severity: 'warning'},
    exp_annotations: {summary: `${name}: 10.0.0.1:7377 is down or unreachable`, runbook: 'docs/reference/operations.md#a-node-is-down'},
  }))
  promtool([{interval: '1m', input_series: input, alert_rule_test: [{eval_time: `${minutes}m`, alertname: 'ReplNodeDown', exp_alerts: alerts}]}], '4m')
})

/** A test for promtool, in which the two clusters of each layout have these faults, and exactly their alerts fire. */
function scenario(...faults) {
  const clusters = Object.values(LAYOUTS).flatMap((pair) => pair.map((cluster, index) => ({cluster, fault: faults[index]})))
  const input = clusters.flatMap(({cluster, fault}) => NODES.flatMap((node) => inputSeries(cluster, node, {...healthy(node), ...fault?.series[node]})))
  const alerts = clusters
    .filter(({fault}) => fault)
    .map(({cluster, fault}) => ({labels: withLabels('', {alertname: fault.alert, ...identity(cluster), ...fault.labels(cluster)}), value: 1}))
  return {
    name: faults.map(({alert}) => alert).join(' beside '),
    interval: '1m',
    input_series: input,
    promql_expr_test: [{expr: 'count without (alertstate, severity) (ALERTS{alertstate="firing"})', eval_time: `${MINUTES}m`, exp_samples: alerts}],
  }
}

function inputSeries(cluster, node, series) {
  return Object.entries(series).map(([name, values]) => ({series: withLabels(name, targetLabels(cluster, node)), values}))
}

function promtool(tests, evaluationInterval) {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'repl-alerts-'))
  const file = join(directory.path, 'tests.json')
  writeFileSync(file, JSON.stringify({rule_files: [RULE_FILE], evaluation_interval: evaluationInterval, tests}))
  const {status, stdout, stderr} = spawnSync('promtool', ['test', 'rules', file], {encoding: 'utf8', maxBuffer: Infinity})
  assert.equal(status, 0, (stdout + stderr).replaceAll(/\n+/g, '\n'))
}
