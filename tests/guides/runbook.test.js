import assert from 'node:assert/strict'

import {Document, substitute} from '../browser/support/document.js'
import {startWorkstation} from './support/machines.js'
import {testInOwnNetwork} from './support/network.js'
import {ENV, HOSTS, runOnAll, SETUP, startNodes, untilHealthy} from './support/production.js'

const BACKUPS = Document.of('docs/backups.md')
const STEPS = {
  ...BACKUPS.codeBlocks('Schedule backups', 'sh', 'schedule'),
  ...BACKUPS.codeBlocks('Restore a backup', 'sh', 'list', 'moveAside', 'restore', 'start'),
  ...BACKUPS.codeBlocks('Recover a data directory', 'sh', 'recover'),
  ...BACKUPS.codeBlocks('Clone production into staging', 'sh', 'clone'),
  ...Document.of('docs/reference/operations.md').codeBlocks('Where to look first', 'sh', 'triage'),
}
const ROTATION = Document.of('docs/security.md').codeBlocks('Rotate the cluster secret', 'sh', 'create', 'stop', 'start')

const OPTIONS = {addresses: [], skip: false}
const WRITE_FOLDERS = SETUP.keys + SETUP.file + SETUP.variables

/** What cron does in a week. */
const A_WEEK = "for day in Mon Tue Wed Thu Fri Sat Sun; do (date() { echo $day; }; . /etc/cron.daily/repl-backup); done"

testInOwnNetwork('the scheduled backups survive a week with lost volumes, restore the cluster, and fill staging', OPTIONS, async (t) => {
  const workstation = await startWorkstation(t, ENV)
  await workstation.run(WRITE_FOLDERS)
  const machines = await startNodes(t, workstation, {})
  const [first] = machines
  await workstation.run(SETUP.publish)

  await first.run(`${STEPS.schedule}/etc/cron.daily/repl-backup`)
  assert.match(await first.run("run-parts --regex '^repl-backup$' /etc/cron.daily"), /saved 1 topic with 1 message/)
  await first.run(A_WEEK)
  assert.equal(await first.run('ls /var/backups/repl | wc -l'), '7\n')

  await runOnAll(machines, 'systemctl stop repl; rm -r /var/lib/repl/*')
  await runOnAll(machines, 'systemctl start repl')
  await first.run(A_WEEK)
  const listed = await first.run(STEPS.list)
  const [, backup] = /^(\S+): valid backup: 1 topic/m.exec(listed) ?? assert.fail(`no backup has the topic:\n${listed}`)

  await runOnAll(machines, STEPS.moveAside)
  await first.run(`BACKUP=${backup}\n${STEPS.restore}`)
  await startInOrder(machines)
  await assertIntact(workstation)

  // Staging follows the same guide, with its own addresses and keys.
  const stagingHosts = ['10.0.0.31', '10.0.0.32', '10.0.0.33']
  const addresses = {'10.0.0.10': '10.0.0.10', ...Object.fromEntries(HOSTS.map((host, n) => [host, stagingHosts[n]]))}
  await workstation.run(`mkdir staging; cd staging\n${substitute(WRITE_FOLDERS, addresses)}mv 10.* ..`)
  const staging = await startNodes(t, workstation, {}, stagingHosts)
  await first.run(`cp ${backup} ../${stagingHosts[0]}/production.backup`)
  await runOnAll(staging, STEPS.moveAside)
  await staging[0].run(STEPS.clone)
  await startInOrder(staging)
  await assertHasMessage(workstation, stagingHosts)

  await workstation.run('cd ..')
  await assertIntact(workstation)
})

testInOwnNetwork('an operator inspects the cluster, rotates its secret, and recovers it from one node', OPTIONS, async (t) => {
  const workstation = await startWorkstation(t, ENV)
  const distributeSecret = `${ROTATION.create}for host in ${HOSTS.join(' ')}; do cp cluster-secret $host; done`
  await workstation.run(WRITE_FOLDERS + distributeSecret)
  const machines = await startNodes(t, workstation, {REPL_CLUSTER_SECRET_FILE: '/etc/repl/cluster-secret'})
  const [first, ...others] = machines
  await workstation.run(SETUP.publish)
  await untilHealthy(workstation)

  assert.match(await first.run(STEPS.triage), /of 3 voters.*"ready".*can start with these settings/s)
  const withoutKey = await first.run(`chmod g-r /etc/repl/node.key; (${STEPS.triage}) || echo rejected; chmod g+r /etc/repl/node.key`)
  assert.match(withoutKey, /node\.key.*rejected\n$/s)

  await workstation.run(distributeSecret)
  await runOnAll(machines, ROTATION.stop)
  await runOnAll(machines, `${ROTATION.start}cmp ../cluster-secret /etc/repl/cluster-secret`)
  await assertIntact(workstation)

  await runOnAll(others, STEPS.moveAside)
  await first.run(STEPS.recover)
  await startInOrder(machines)
  await assertIntact(workstation)
})

/** Steps 3 and 4 of a restore. */
async function startInOrder([restored, ...others]) {
  await restored.run(STEPS.start)
  await runOnAll(others, STEPS.start)
}

async function assertIntact(workstation) {
  await untilHealthy(workstation)
  await assertHasMessage(workstation, HOSTS)
}

/** Checks that each node has the guide's first message. Uses the keys in the current folder. */
async function assertHasMessage(workstation, hosts) {
  const curl = 'curl --cacert ca.pem --oauth2-bearer $(repl token create --secret-file token-secret --subscribe hello)'
  for (const host of hosts) assert.match(await workstation.run(`${curl} https://${host}:7375/topics/hello/messages`), /"world"/)
}
