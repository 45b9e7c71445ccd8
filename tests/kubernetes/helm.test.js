// The life of an installation of the chart, by the commands of docs/kubernetes.md.
import assert from 'node:assert/strict'
import test from 'node:test'

import {until} from '../browser/support/until.js'
import {criticalAlerts, startPrometheus, untilAlert} from './support/alerts.js'
import {STEPS} from './support/guide.js'
import {Operator, SMALL_REQUESTS, STEP_TIMEOUT_MS} from './support/operator.js'
import {stepsOf} from './support/steps.js'
import {Traffic} from './support/traffic.js'

const INGRESS = '127.0.0.1:8443'

test('an installation of the chart keeps every message through all procedures of the page', async (t) => {
  const operator = await Operator.create(t, 'shop')
  const step = stepsOf(t, operator)
  const install = (...changes) => operator.run(...changes, STEPS.installChart)
  let traffic

  await step('one command installs a cluster that delivers a message', async () => {
    await install(STEPS.prepare, `echo 'resources: ${SMALL_REQUESTS}' >>repl-values.yaml`)
    assert.match(await operator.run(STEPS.tryIt), /hello/)
    for (const {pod, clientUrl} of await operator.untilVoters(3)) assert.equal(clientUrl, `http://${pod}.repl-peers.shop.svc:7375`)

    traffic = await Traffic.start(t, operator)
    await startPrometheus(operator)
  })

  await step('a forwarded port and the Ingress lead to the broker', async () => {
    const forwarding = operator.start(STEPS.forwardPort)
    await forwarding.waitForOutput('Forwarding from')
    const headers = {authorization: `Bearer ${forwarding.output.split('\n')[0]}`}
    assert.equal((await fetch('http://127.0.0.1:7375/topics/news', {headers})).status, 200)
    await forwarding.close()

    await install(STEPS.addIngress, `
      openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=events -addext subjectAltName=DNS:events.example.com -keyout tls.key -out tls.crt
      kubectl create secret tls events-tls --cert tls.crt --key tls.key
      echo '{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: traefik}, spec: {controller: traefik.io/ingress-controller}}' |
        sed '1i---' | kubectl create --filename -`)
    const traefik = operator.start(`traefik --providers.kubernetesingress --global.checknewversion=false \
      --entrypoints.websecure.address=${INGRESS} --entrypoints.websecure.http.tls`)
    const stream = operator.start(`curl --silent --fail --no-buffer --retry 120 --retry-delay 1 --retry-all-errors --cacert tls.crt \
      --connect-to events.example.com:443:${INGRESS} --header 'Authorization: Bearer ${await traffic.token()}' https://events.example.com/sse?topic=numbers`)
    await stream.waitForOutput('repl.ready')
    await traffic.publish()
    await stream.waitForOutput('"value":0')
    await Promise.all([stream.close(), traefik.close()])
  })

  await step('a rollout stalls no write, logs no error and pages nobody', async (t) => {
    const change = `sed -i 's/^settings:/&\\n  max-total-bytes: 3GB/' repl-values.yaml`
    assert.deepEqual(await traffic.during(t, () => install(change)), [])
    assert.deepEqual([...(await operator.loggedErrors()), ...(await criticalAlerts())], [])
  })

  await step('evicting a follower and then the leader stalls no write, logs no error and pages nobody', async (t) => {
    const nodes = await operator.untilVoters(3)
    const stalls = await traffic.during(t, async () => {
      for (const role of ['follower', 'leader']) await operator.evict(nodes.find((node) => node.role === role).pod)
      await operator.run('kubectl rollout status statefulset repl')
    })
    assert.deepEqual([...stalls, ...(await operator.loggedErrors()), ...(await criticalAlerts())], [])
  })

  await step('the cluster grows to five voters and shrinks to three', async (t) => {
    await traffic.during(t, async () => {
      await install(STEPS.addVoters)
      await operator.untilVoters(5)
      await operator.run(STEPS.removeVoters, STEPS.installChart, STEPS.deleteClaims)
      await operator.untilVoters(3)
    })
    assert.deepEqual(Object.keys(await operator.volumes()), ['data-repl-0', 'data-repl-1', 'data-repl-2'])
    assert.deepEqual(await criticalAlerts(), [])
  })

  await step('a voter with a new volume replaces its old node', async (t) => {
    const before = await operator.volumes()
    await traffic.during(t, async () => {
      await operator.run(STEPS.replaceVolume)
      await operator.untilVoters(3)
    })
    assert.notEqual((await operator.volumes())['data-repl-1'], before['data-repl-1'])
  })

  await step('a second release in the namespace shares no pod, and leaves its data behind when it is removed', async (t) => {
    const values = `{image: {repository: registry.example.com/repl}, existingSecret: repl, voters: 1, resources: ${SMALL_REQUESTS},
      ephemeral: {enabled: true, resources: ${SMALL_REQUESTS}}, backup: {enabled: true}, networkPolicy: {enabled: true}}`
    const before = await operator.volumes()
    await traffic.during(t, async () => {
      await operator.run(`echo '${values}' | helm install staging deploy/helm/repl --values - --wait --wait-for-jobs
        kubectl rollout status deployment staging-ephemeral`)
      assert.deepEqual((await operator.nodes('staging-0')).map(({role}) => role), ['leader', 'learner'])
      await operator.untilVoters(3)
      await operator.run('helm uninstall staging --wait --cascade foreground')
    })

    const {'data-staging-0': data, 'staging-backups': backups, ...rest} = await operator.volumes()
    assert.ok(data && backups)
    assert.deepEqual(rest, before)
  })

  await step('a pause keeps all messages', async (t) => {
    await traffic.during(t, async () => {
      await operator.run(STEPS.pause)
      assert.deepEqual((await operator.get('pods')).items, [])
      await install()
    })
  })

  await step('a scheduled backup restores the messages from before it, and a missing one changes nothing', async () => {
    await install(STEPS.scheduleBackups)
    await operator.run(STEPS.runBackupJob)
    const saved = traffic.acknowledged.length

    await assert.rejects(operator.run(STEPS.defineMaintenance, 'RESTORE_FROM=/backups/weekly.backup', STEPS.restore), /weekly\.backup/)
    await traffic.check()

    assert.match(await operator.run(STEPS.defineMaintenance, 'RESTORE_FROM=/backups/daily.backup', STEPS.restore), /^restored/m)
    await install()
    await operator.untilVoters(3)
    await traffic.checkNewCluster(saved)
  })

  await step('the loss of two volumes alerts, and the last voter recovers all messages', async () => {
    await operator.run('kubectl delete pvc data-repl-0 data-repl-1 --wait=false', 'kubectl delete pod repl-0 repl-1')
    await untilAlert('ReplNoLeader')

    const preview = `${STEPS.previewRecovery.trimEnd()} || [ $? = 2 ]`
    assert.match(await operator.run(STEPS.defineMaintenance, 'SURVIVOR=repl-2', preview, STEPS.recover), /keeps the data up to.*nothing was changed/s)
    await install()
    await operator.untilVoters(3)
    await traffic.checkNewCluster(traffic.acknowledged.length)
  })

  await step('both secrets are rotated', async (t) => {
    const headers = {authorization: `Bearer ${await traffic.token()}`}
    await operator.run(STEPS.rotateTokenSecret)
    for (const {status} of (await operator.get('pods --selector app=repl')).items) {
      const isRejected = async () => (await fetch(`http://${status.podIP}:7375/cursor`, {headers})).status === 401
      await until('the old token is rejected', isRejected, STEP_TIMEOUT_MS)
    }

    await traffic.connect()
    await traffic.during(t, () => operator.run(STEPS.rotateClusterSecret))
  })
})
