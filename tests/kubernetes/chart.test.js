// What the chart renders, and which values it rejects. This needs only Helm.
import assert from 'node:assert/strict'
import {execFileSync} from 'node:child_process'
import {mkdtempSync, readFileSync, rmSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

const DEPLOY = fileURLToPath(new URL('../../deploy', import.meta.url))

function render(values, release = 'repl') {
  const options = {input: JSON.stringify(values), encoding: 'utf8', stdio: 'pipe'}
  return execFileSync('helm', ['template', release, join(DEPLOY, 'helm/repl'), '--values', '-'], options)
}

test('the files of deploy/kubernetes are those that the chart renders', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'repl-chart-'))
  t.after(() => rmSync(folder, {recursive: true}))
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

test("the pods' URLs and their time to stop follow the settings", () => {
  const rendered = render({ephemeral: {enabled: true}, settings: {'tls-cert': '/etc/repl/tls.crt', 'drain-window-max': '1m30s'}})
  assert.deepEqual(rendered.match(/(?<=REPL_ADVERTISE, value: ")\w+/g), ['https', 'https'])
  assert.deepEqual(rendered.match(/(?<=terminationGracePeriodSeconds: )\d+/g), ['140', '140'])
})

test('a release has no Secret, and no object or selector with the name of another release', () => {
  const enabled = {enabled: true}
  const rendered = render({ephemeral: enabled, backup: enabled, networkPolicy: enabled, ingress: {...enabled, host: 'a.example'}}, 'events')
  assert.doesNotMatch(rendered, /^kind: Secret/m)
  assert.deepEqual(new Set(rendered.match(/(?<=\bapp: )[\w-]+/g)), new Set(['events']))
  for (const name of rendered.match(/(?<=^ {2}name: ).*/gm)) assert.match(name, /^events/)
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
    assert.throws(() => render(values, release), ({stderr}) => error.test(stderr), JSON.stringify(values))
  }
})
