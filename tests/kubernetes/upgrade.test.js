// An installation of the last release's manifest with five voters, upgraded and run without Helm by the commands of docs/kubernetes.md.
import assert from 'node:assert/strict'
import test from 'node:test'

import {until} from '../browser/support/until.js'
import {STEPS} from './support/guide.js'
import {Operator, ROOT, VERSION} from './support/operator.js'
import {stepsOf} from './support/steps.js'
import {Traffic} from './support/traffic.js'

/** With the default requests, the pods of all tests would not fit a machine with two cores. */
const SHRINK_REQUESTS = `sed -i 's/cpu: 250m/cpu: 10m/; s/memory: 512Mi/memory: 64Mi/' repl.yaml`

const COPY_OLD_MANIFEST = `git -c 'safe.directory=*' -C '${ROOT}' show ${process.env.FROM}:deploy/kubernetes/repl.yaml |
  sed 's|image: repl:|image: registry.example.com/repl:|' >repl.yaml`

const setVoters = (count) => `sed -i -E 's/^( +replicas: )[0-9]+/\\1${count}/' repl.yaml`

const EXPECT_FIVE_VOTERS = `sed -i -E 's/(REPL_BOOTSTRAP_EXPECT, value: ")[0-9]+/\\15/' repl.yaml`

test("the last release's installation upgrades in place, and no later step deletes a volume", async (t) => {
  const operator = await Operator.create(t, 'production')
  const step = stepsOf(t, operator)
  const apply = (...changes) => operator.run(...changes, STEPS.applyManifest)
  let traffic
  let volumes

  await step('the old manifest starts five voters', async () => {
    await apply(STEPS.prepare, COPY_OLD_MANIFEST, SHRINK_REQUESTS, setVoters(5), EXPECT_FIVE_VOTERS)
    await operator.untilVoters(5)
    traffic = await Traffic.start(t, operator)
    volumes = await operator.volumes()
  })

  await step('the upgrade keeps all five voters and their volumes', async (t) => {
    await traffic.during(t, () => apply(STEPS.copyManifest, SHRINK_REQUESTS, STEPS.copyReplicas))
    assert.deepEqual((await operator.untilVoters(5)).map(({version}) => version), Array(5).fill(VERSION))
    assert.deepEqual(await operator.volumes(), volumes)
  })

  await step('a backup is restored to five voters, and a damaged one changes nothing', async () => {
    assert.match(await operator.run(STEPS.backUp, 'mv "$BACKUP" good.backup', 'head -c -10 good.backup >damaged.backup'), /^valid/m)
    const saved = traffic.acknowledged.length

    await assert.rejects(operator.run(STEPS.defineMaintenance, 'RESTORE_FROM=damaged.backup', STEPS.restore), /backup/)
    await traffic.check()

    assert.match(await operator.run(STEPS.defineMaintenance, 'RESTORE_FROM=good.backup', STEPS.restore), /^restored/m)
    await apply()
    await operator.untilVoters(5)
    await traffic.checkNewCluster(saved)
    volumes = await operator.volumes()
  })

  await step('scaling to 0 is a pause', async (t) => {
    await traffic.during(t, async () => {
      await operator.run('kubectl scale statefulset repl --replicas 0')
      await until('no pod is left', async () => (await operator.get('pods')).items.length === 0)
      await apply()
    })
    assert.deepEqual(await operator.volumes(), volumes)
  })

  await step('a removed voter that returns with its old claim says what to do, and then joins', async (t) => {
    await traffic.during(t, async () => {
      await apply(STEPS.removeVoters, setVoters(3))
      await until('three pods', async () => (await operator.get('pods')).items.length === 3)
      await operator.run(setVoters(4), 'kubectl apply --filename repl.yaml')
      const {message} = await until('the pod exits', async () => {
        const pod = (await operator.get('pods')).items.find(({metadata}) => metadata.name === 'repl-3')
        return pod.status.containerStatuses[0].lastState.terminated
      })
      assert.match(message, /delete the pod's PersistentVolumeClaim and the pod/)

      await operator.run(STEPS.replaceVolume.replaceAll('repl-1', 'repl-3'))
      await operator.untilVoters(4)
    })
  })

  await step('a leader that is deleted without a grace period loses no message', async (t) => {
    const leader = (await operator.untilVoters(4)).find(({role}) => role === 'leader')
    await traffic.during(t, async () => {
      await operator.run(`kubectl delete pod ${leader.pod} --grace-period 1`, 'kubectl rollout status statefulset repl')
      await operator.untilVoters(4)
    })
  })
})
