// Installations of the last release's chart, alone and as a dependency, upgraded to this one and rolled back.
import assert from 'node:assert/strict'
import test from 'node:test'

import {STEPS} from './support/guide.js'
import {Operator, ROOT, SMALL_REQUESTS, VERSION} from './support/operator.js'
import {stepsOf} from './support/steps.js'
import {Traffic} from './support/traffic.js'

const copyOldChart = (folder) => `mkdir -p ${folder}
  git -c 'safe.directory=*' -C '${ROOT}' archive ${process.env.FROM}:deploy/helm/repl | tar --extract --directory ${folder}`

test("an installation of the last release's chart keeps its volumes through an upgrade and a rollback", async (t) => {
  const operator = await Operator.create(t, 'upgraded')
  const step = stepsOf(t, operator)
  let traffic
  let volumes

  await step('the old chart starts three voters', async () => {
    const installOldChart = STEPS.installChart.replace('deploy/helm/repl', './old')
    await operator.run(STEPS.prepare, `echo 'resources: ${SMALL_REQUESTS}' >>repl-values.yaml`, copyOldChart('old'), installOldChart)
    await operator.untilVoters(3)
    traffic = await Traffic.start(t, operator)
  })

  await step('the upgrade replaces all voters, and `--wait` ends although no backup has run', async (t) => {
    const before = await operator.volumes()
    await traffic.during(t, () => operator.run(STEPS.scheduleBackups, STEPS.installChart.replace(' &&', ' --wait --timeout 10m &&')))
    assert.deepEqual((await operator.untilVoters(3)).map(({version}) => version), Array(3).fill(VERSION))

    volumes = await operator.volumes()
    const {'repl-backups': backups, ...data} = volumes
    assert.ok(backups)
    assert.deepEqual(data, before)
  })

  // The old image can't read the data format that the upgrade has begun.
  await step('going back to the old chart keeps the volumes, including that of the backups', async (t) => {
    const installOldChart = `helm get values repl --revision 1 --output yaml | helm upgrade repl ./old --values - --set image.tag=${VERSION}`
    await traffic.during(t, () => operator.run(installOldChart, 'kubectl rollout status statefulset repl'))
    await operator.untilVoters(3)
    assert.deepEqual(await operator.volumes(), volumes)
  })
})

test('a dependency keeps its volumes, and a rollback keeps its majority', async (t) => {
  const operator = await Operator.create(t, 'parent')
  const step = stepsOf(t, operator)
  const install = (values) => operator.run(`echo '{repl: {${values}, image: {repository: registry.example.com/repl}, resources: ${SMALL_REQUESTS}}}' |
    helm upgrade --install repl ./application --values - --wait --timeout 10m`)
  let traffic

  await step('the old chart starts one voter', async () => {
    await operator.run(STEPS.prepare, copyOldChart('application/charts/repl'),
      `printf '%s\\n' 'apiVersion: v2' 'name: application' 'version: 1.0.0' >application/Chart.yaml`)
    await install('voters: 1, name: repl')
    traffic = await Traffic.start(t, operator)
  })

  await step('the upgrade accepts only the name that the volumes have', async (t) => {
    const before = await operator.volumes()
    await operator.run('rm -r application/charts/repl', 'cp -r deploy/helm/repl application/charts')
    await assert.rejects(install('voters: 1'), /set it to repl, which keeps its data/)
    await assert.rejects(install('voters: 1, name: events'), /is named repl, and would get empty volumes as events/)

    await traffic.during(t, () => install('voters: 1, name: repl'))
    assert.deepEqual(await operator.volumes(), before)
  })

  await step('a rollback to as many voters works, and one to fewer changes nothing', async (t) => {
    await traffic.during(t, async () => {
      await install('voters: 1, name: repl')
      await operator.run('helm rollback repl')

      await install('voters: 3, name: repl')
      await operator.untilVoters(3)
      await assert.rejects(operator.run('helm rollback repl'), /repl-no-rollback-to-1-voters/)
      assert.equal((await operator.get('statefulset repl')).spec.replicas, 3)

      const history = JSON.parse(await operator.run('helm history repl --output json'))
      await operator.run(`helm rollback repl ${history.find(({status}) => status === 'deployed').revision}`)
      await operator.untilVoters(3)
      await install('voters: 3, name: repl')
    })
  })
})
