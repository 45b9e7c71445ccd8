// The chart in a Kubernetes that has only IPv6. `run` starts one for this file.
import assert from 'node:assert/strict'
import test from 'node:test'

import {STEPS} from './support/guide.js'
import {Operator, SMALL_REQUESTS} from './support/operator.js'
import {stepsOf} from './support/steps.js'
import {Traffic} from './support/traffic.js'

test('the chart needs no value for IPv6', async (t) => {
  const operator = await Operator.create(t, 'ipv6')
  const step = stepsOf(t, operator)
  const install = (...changes) => operator.run(...changes, STEPS.installChart)
  let traffic

  await step('three voters form a cluster, and deliver through the Service', async () => {
    await install(STEPS.prepare, `echo 'resources: ${SMALL_REQUESTS}' >>repl-values.yaml`)
    await operator.untilVoters(3)
    assert.match(await operator.run(STEPS.tryIt), /hello/)
    traffic = await Traffic.start(t, operator)
  })

  await step('an ephemeral node joins at the address of its pod', async (t) => {
    await traffic.during(t, async () => {
      await install(`echo 'ephemeral: {enabled: true, resources: ${SMALL_REQUESTS}}' >>repl-values.yaml`)
      await operator.run('kubectl rollout status deployment repl-ephemeral')
    })

    const [{status}] = (await operator.get('pods --selector ephemeral')).items
    const {peerAddr, clientUrl} = (await operator.nodes()).find(({role}) => role === 'learner')
    assert.deepEqual([peerAddr, clientUrl], [`[${status.podIP}]:7376`, `http://[${status.podIP}]:7375`])
  })
})
