// What the chart renders, and which values it rejects. This needs only Helm.
import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

const DEPLOY = fileURLToPath(new URL('../../deploy', import.meta.url))

const CHART = join(DEPLOY, 'helm/repl')

const ENABLED = {enabled: true}

const EVERYTHING = {ephemeral: ENABLED, backup: ENABLED, networkPolicy: ENABLED, ingress: {...ENABLED, host: 'a.example'}}

const GKE = 'cloud.google.com/v1/BackendConfig'

/** Renders the chart as Argo CD does. `values` is an object, or the text of a file. */
function render(values, {release = 'repl', chart = CHART, api = 'v1'} = {}) {
  const options = {input: typeof values === 'string' ? values : JSON.stringify(values), encoding: 'utf8', stdio: 'pipe'}
  return execFileSync('helm', ['template', release, chart, '--api-versions', api, '--values', '-'], options)
}

function temporaryFolder(t) {
  const folder = mkdtempSync(join(tmpdir(), 'repl-chart-'))
  t.after(() => rmSync(folder, {recursive: true}))
  return folder
}

/** Asserts that all objects, selectors and claims belong to the installations with these names. */
function assertNames(rendered, names) {
  assert.deepEqual(new Set(rendered.match(/(?<=\bapp: )[\w-]+/g)), new Set(names))
  for (const name of rendered.match(/(?<=^ {2}name: |claimName: (data-)?(?!data-)|secretName: |pod-name: ).*/gm)) {
    assert.match(name, new RegExp(`^(${names.join('|')})`))
  }
}

test('the files of deploy/kubernetes are those that the chart renders', (t) => {
  const folder = temporaryFolder(t)
  execFileSync(join(DEPLOY, 'helm/render'), [folder])
  for (const file of ['repl.yaml', 'autoscaling.yaml']) {
    assert.equal(readFileSync(join(DEPLOY, 'kubernetes', file), 'utf8'), readFileSync(join(folder, file), 'utf8'), '`make golden` writes it')
  }
})

test('settings of every type reach the node unchanged, and null removes a default', () => {
  const settings = {
    'auto-create': true,
    'max-connections': 1_000_000,
    'anonymous-subscribe': ['news:*', 'status'],
    'token-audience': ['web', 'apps, "mobile"'],
    policies: {'room:*': {'max-messages': 2_000_000}},
    'token-issuer': 'https://id.example.com',
    'token-reject-claim': ['sub=anon@*'],
    'token-secret-file': null,
    'token-jwks-url': 'https://id.example.com/keys?a=1&b=2',
  }
  const rendered = render({settings})
  const variables = [...rendered.matchAll(/\{name: (REPL_\w+), value: (".*")\}/g)].map(([, name, value]) => [name, JSON.parse(value)])
  const own = variables.filter(([name]) => name.slice(5).toLowerCase().replaceAll('_', '-') in settings)

  const env = {...Object.fromEntries(own), REPL_DATA_DIR: tmpdir()}
  const shown = execFileSync(process.env.PROGRAM, ['config', 'show'], {env, encoding: 'utf8'})
  const values = Object.fromEntries(shown.split('\n').map((line) => line.split('\t')))
  assert.deepEqual([values['auto-create'], values['max-connections'], values['anonymous-subscribe']], ['true', '1000000', 'news:*,status'])
  assert.deepEqual(JSON.parse(values.policies), settings.policies)
  assert.deepEqual(JSON.parse(env.REPL_TOKEN_AUDIENCE), settings['token-audience'])
  assert.equal(env.REPL_TOKEN_JWKS_URL, settings['token-jwks-url'])
  assert.doesNotMatch(rendered, /REPL_TOKEN_SECRET_FILE/)
})

test('Kubernetes expands a variable only in the advertised URL', () => {
  const rendered = render({settings: {'token-audience': '$(POD_NAME)$$', advertise: 'https://$(POD_NAME).example.com'}})
  assert.ok(rendered.includes('REPL_TOKEN_AUDIENCE, value: "$$(POD_NAME)$$$$"'))
  assert.ok(rendered.includes('REPL_ADVERTISE, value: "https://$(POD_NAME).example.com"'))
})

test("the pods' URLs and their time to stop follow the settings", () => {
  assert.match(render({settings: {'tls-cert': '/etc/repl/tls.crt'}}), /REPL_ADVERTISE, value: "https:/)
  for (const [settings, seconds] of [
    [{'drain-window-max': '1m30s'}, '140'],
    [{'drain-window-max': '2 min 500ms'}, '171'],
    [{'drain-window': '1hour'}, '3650'],
  ]) {
    assert.deepEqual(render({ephemeral: ENABLED, settings}).match(/(?<=terminationGracePeriodSeconds: )\d+/g), [seconds, seconds])
  }
})

test('a release has no Secret, and no object or selector with the name of another release', () => {
  const rendered = render(EVERYTHING, {release: 'events', api: GKE})
  assert.doesNotMatch(rendered, /^kind: Secret/m)
  assertNames(rendered, ['events'])
})

test("a dependency never takes its parent's name, or new volumes, by default", (t) => {
  const chart = temporaryFolder(t)
  const dependencies = [{name: 'repl', version: '*'}, {name: 'repl', version: '*', alias: 'chatBroker'}]
  writeFileSync(join(chart, 'Chart.yaml'), JSON.stringify({apiVersion: 'v2', name: 'shop', version: '1.0.0', dependencies}))
  cpSync(CHART, join(chart, 'charts/repl'), {recursive: true})
  const options = {release: 'shop', chart, api: GKE}

  const repl = {...EVERYTHING, name: '{{ .Release.Name }}-repl'}
  assert.throws(() => render({repl}, options), /chatBroker.name: .* shop-chat-broker\. .* set it to shop, which keeps its data/)
  assertNames(render({repl, chatBroker: {...EVERYTHING, name: 'chat'}}, options), ['shop-repl', 'chat'])
})

test('a chart with the line ends of Windows knows the settings', (t) => {
  const chart = temporaryFolder(t)
  cpSync(CHART, chart, {recursive: true})
  writeFileSync(join(chart, 'settings.txt'), readFileSync(join(CHART, 'settings.txt'), 'utf8').replaceAll('\n', '\r\n'))
  assert.equal(render({settings: {'max-topics': 5}}, {chart}), render({settings: {'max-topics': 5}}))
})

test('all pods share one SELinux level, and leave it and their ids to OpenShift', () => {
  const levels = render(EVERYTHING).match(/(?<=seLinuxOptions: \{level: ")s0:c\d+,c\d+,c\d+/g)
  assert.deepEqual(levels, Array(4).fill(levels[0]))
  assert.doesNotMatch(render(EVERYTHING, {api: 'security.openshift.io/v1'}), /runAsUser|runAsGroup|fsGroup|seLinuxOptions/)
})

test("the clouds' load balancers reach the pods and keep streams open, unless the user's annotations say otherwise", () => {
  const onGke = render(EVERYTHING, {api: GKE})
  assert.match(onGke, /kind: BackendConfig\nmetadata:\n {2}name: repl\n.*timeoutSec: 86400/s)
  assert.ok(onGke.includes(String.raw`"cloud.google.com/backend-config":"{\"default\":\"repl\"}"`))
  assert.ok(onGke.includes('"alb.ingress.kubernetes.io/target-type":"ip"'))
  assert.doesNotMatch(render(EVERYTHING), /cloud\.google\.com/)

  const service = {annotations: {'cloud.google.com/backend-config': 'own'}}
  assert.match(render({...EVERYTHING, service}, {api: GKE}), /backend-config":"own"/)
})

test('neither Helm nor Argo CD deletes the claim of the backups', () => {
  const claim = render(EVERYTHING).split('---').find((object) => object.includes('kind: PersistentVolumeClaim'))
  assert.match(claim, /helm.sh\/resource-policy: keep\n +argocd.argoproj.io\/sync-options: Prune=false,Delete=false/)
})

test('values that cannot work are rejected with their names', () => {
  for (const [values, error, release] of [
    [{voters: 2}, /voters/],
    [{voters: 7}, /voters/],
    [{replicas: 5}, /replicas/],
    [{storage: {size: '10GB'}}, /size/],
    [{image: {repository: 'registry.example.com/repl:1.0'}}, /repository/],
    [{settings: {maxTotalBytes: '1GB'}}, /settings.maxTotalBytes: a node has no such setting/],
    [{settings: {listen: '0.0.0.0:80'}}, /settings.listen: .* can't be changed/],
    [{settings: {'token-secret': 'text'}}, /settings.token-secret: put the value into the Secret/],
    [{settings: {'token-secret-file': null}}, /settings: .* needs a way to authenticate/],
    ['settings: {token-audience: 298765432109876543}', /settings.token-audience: put the value in quotes/],
    ['settings: {token-subject-claim: no}', /settings.token-subject-claim: put the value in quotes/],
    ['settings: {anonymous-subscribe: [news, 20270105]}', /settings.anonymous-subscribe: put each item in quotes/],
    ['settings: {token-issuer: [no]}', /settings.token-issuer: put each item in quotes/],
    ['settings: {outbox-table: [a, b]}', /settings.outbox-table: it takes one value/],
    ['settings: {max-messages: 9007199254740993}', /settings.max-messages: put the number in quotes/],
    ['settings: {policies: {news: {max-messages: 9007199254740993}}}', /settings.policies.news.max-messages: put the number in quotes/],
    ['settings: {policies: {no: {max-messages: 5}}}', /settings.policies: put each pattern in quotes/],
    ['settings: {max-age: 90}', /settings.max-age: give it a unit/],
    ['settings: {drain-window-max: 90}', /settings.drain-window-max: .* unit/],
    ...['image', 'storage', 'scheduling', 'ephemeral', 'backup', 'ingress', 'networkPolicy'].map((key) => [`${key}:`, new RegExp(`missing.*${key}`)]),
    [{name: 'Events'}, /name: "Events"/],
    [{voters: 5, ephemeral: {enabled: true, maxReplicas: 27}}, /at most 30 nodes/],
    [{ephemeral: {enabled: true, minReplicas: 3, maxReplicas: 2}}, /ephemeral.minReplicas/],
    [{ephemeral: {enabled: true, resources: {requests: {cpu: null}}}}, /requests.cpu/],
    [{backup: {enabled: true, schedules: {daily: null}}}, /at least one schedule/],
    [{backup: {enabled: true, schedules: {daily: 'every night'}}}, /daily/],
    [{backup: {enabled: true}}, /more than 52 characters/, 'a'.repeat(40)],
    [{ingress: {enabled: true}}, /ingress.host/],
    [{ingress: {enabled: true, host: 'https://a.example'}}, /host/],
    [{}, /the release's name/, 'events.v2'],
  ]) {
    assert.throws(() => render(values, {release}), ({stderr}) => error.test(stderr), JSON.stringify(values))
  }
})
