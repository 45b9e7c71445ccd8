// Prometheus with the project's alert rules, and the pods of one installation as its targets.
import {until} from '../../browser/support/until.js'
import {STEP_TIMEOUT_MS} from './operator.js'

const ADDRESS = '127.0.0.1:9090'

export async function startPrometheus(operator) {
  // Debian's Prometheus can't discover pods itself, and DNS would show a new pod only after its critical first seconds.
  operator.start(`while sleep 2; do
      kubectl get pods --selector app=repl --field-selector status.phase=Running \
        --output 'jsonpath={range .items[*]}- targets: ["{.status.podIP}:7377"]{"\\n"}{end}' >pods.new && mv pods.new pods.yml
    done`)
  const server = operator.start(`cat >prometheus.yml <<END
global: {scrape_interval: 3s, evaluation_interval: 3s}
rule_files: [deploy/prometheus/alerts.yml]
scrape_configs: [{job_name: repl, file_sd_configs: [{files: [pods.yml], refresh_interval: 2s}]}]
END
    prometheus --config.file prometheus.yml --storage.tsdb.path series --web.listen-address ${ADDRESS}`)
  await server.waitForOutput('Server is ready')
  await until('three scraped nodes', async () => (await query('repl_writable == 1')).length === 3)
}

/** The names of the critical alerts that have fired since Prometheus started. */
export async function criticalAlerts() {
  const alerts = await query('count by (alertname) (count_over_time(ALERTS{alertstate="firing", severity="critical"}[1d]))')
  return alerts.map(({metric}) => metric.alertname)
}

export function untilAlert(name) {
  return until(name, async () => (await query(`ALERTS{alertstate="firing", alertname="${name}"}`)).length > 0, STEP_TIMEOUT_MS)
}

async function query(text) {
  const response = await fetch(`http://${ADDRESS}/api/v1/query?${new URLSearchParams({query: text})}`)
  return (await response.json()).data.result
}
