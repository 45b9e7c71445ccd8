import assert from 'node:assert/strict'
import {randomUUID} from 'node:crypto'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {freePorts} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {skipWithout} from '../browser/support/proxy.js'
import {until} from '../browser/support/until.js'
import {Workspace} from './support/workspace.js'

const {settings} = Document.of('docs/monitoring.md').codeBlocks('Prometheus and Grafana', 'yaml', 'settings')
const ALERTS = fileURLToPath(new URL('../../deploy/prometheus/alerts.yml', import.meta.url))

const skip = skipWithout('prometheus') || skipWithout('openssl')

test('Prometheus scrapes a node that requires tokens without one, and notices a limit that keeps refusing', {skip}, async (t) => {
  const workspace = await Workspace.create(t)
  const [metrics, prometheus] = [`127.0.0.1:${await freePorts()}`, `127.0.0.1:${await freePorts()}`]
  const broker = await workspace.startBroker(`
    openssl rand -hex 32 >secret
    echo "http://127.0.0.1:7375 takes $(repl token create --secret-file secret --subject ada --manage '**')"
    repl --token-secret-file secret --metrics-listen ${metrics} --max-creation-rate 1`)
  const [, url, token] = /^(\S+) takes (\S+)$/m.exec(broker.output)
  assert.equal((await fetch(`${url}/metrics`)).status, 401)
  assert.equal((await fetch(`http://${metrics}/topics`)).status, 404)

  const server = workspace.runInTerminal(`cat >prometheus.yml <<'END'
global: {scrape_interval: 1s, evaluation_interval: 1s}
${substitute(settings, Object.fromEntries([1, 2, 3].map((n) => [`10.0.0.${n}:7377`, metrics])))}END
    cp '${ALERTS}' .
    prometheus --config.file prometheus.yml --storage.tsdb.path series --web.listen-address ${prometheus}`)
  await server.waitForOutput('Server is ready')
  const has = async (query) => {
    const response = await fetch(`http://${prometheus}/api/v1/query?${new URLSearchParams({query})}`)
    return (await response.json()).data.result.length > 0
  }

  await until('an alert', async () => {
    const headers = {Authorization: `Bearer ${token}`, 'Content-Type': 'application/json'}
    await (await fetch(`${url}/topics`, {method: 'POST', headers, body: JSON.stringify({name: randomUUID()})})).text()
    return has('ALERTS{alertname="ReplLimitReached"}')
  })
  // On a busy machine, the latest scrape may have taken more than its second.
  for (const query of ['up{job="repl"} == 1', 'repl_http_refusals_total{setting="max-creation-rate"} > 0']) await until(query, () => has(query))
})
