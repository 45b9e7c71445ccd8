// The life of a single node's service: an upgrade, a move to another volume, slow and hanging disks, and a purge.
import assert from 'node:assert/strict'
import test from 'node:test'

import {Machine} from './support/machine.js'
import {COMMANDS, install, stepsOf} from './support/steps.js'

const NODE = 'http://127.0.0.1:7375'
const VOLUME = Machine.device('volume')

/** Shorter than the unit's 60 s, which production.test.js waits for. */
const WATCHDOG_SECONDS = 20

test('the service keeps its data from the installation of the last release to a purge', async (t) => {
  const machine = await Machine.start(t, {disks: ['volume']})
  const step = stepsOf(t, machine)
  const show = (property) => machine.run(`systemctl show --value --property ${property} repl`)

  const published = []
  async function publishAndCheckHistory(value) {
    await machine.run(`curl --silent --show-error --fail --json '{"value": "${value}"}' ${NODE}/topics/news`)
    published.push(value)
    const {messages} = JSON.parse(await machine.run(`curl --silent --show-error --fail ${NODE}/topics/news/messages`))
    assert.deepEqual(messages.map(({value}) => value), published)
  }

  await step('the last release runs', async () => {
    await machine.run(`${install('old')}
      sed -i 's|^data-dir = .*|&\\nauto-create = true\\npublish-timeout = "1m"|' /etc/repl/repl.toml
      systemctl enable --now repl`)
    await publishAndCheckHistory('old release')
  })

  await step('an upgrade leaves the node running if the new release refuses its settings, and says why', async () => {
    const oldProcess = await show('MainPID')
    const output = await machine.run(`sed -i 's|^data-dir = .*|data-dir = "/srv/repl"|' /etc/repl/repl.toml
      ${install('new')}`)
    assert.match(output, /names \/srv\/repl, but --data-dir overrides it.*the node was not restarted/s)
    assert.equal(await show('MainPID'), oldProcess)
    await publishAndCheckHistory('refused upgrade')
  })

  await step('with corrected settings, the package restarts the node with its data', async () => {
    const oldProcess = await show('MainPID')
    await machine.run(`sed -i 's|/srv/repl|/var/lib/repl|' /etc/repl/repl.toml; dpkg --install /share/new/repl_*.deb`)
    assert.notEqual(await show('MainPID'), oldProcess)
    await publishAndCheckHistory('new release')
  })

  await step('the data moves to another volume', async () => {
    await machine.run(`mkfs.ext4 -q ${VOLUME}; VOLUME=${VOLUME}\n${COMMANDS.moveData}`)
    await machine.run(`rm -r /var/lib/repl-old; findmnt --source ${VOLUME} --mountpoint /var/lib/repl`)
    await publishAndCheckHistory('moved')

    await machine.run(`VOLUME=${VOLUME}\n${COMMANDS.moveData}true`)
    await publishAndCheckHistory('pasted twice')
  })

  await step('a start on a slow disk says that it loads, and outlasts the watchdog', async () => {
    await machine.run(`systemctl stop repl
      mkdir /run/systemd/system/repl.service.d
      printf '[Service]\\nWatchdogSec=${WATCHDOG_SECONDS}\\n' >/run/systemd/system/repl.service.d/watchdog.conf
      systemctl daemon-reload
      fsfreeze --freeze /var/lib/repl
      systemctl start --no-block repl`)
    await machine.waitFor('systemctl status repl', /Status: "starting: loading its data"/)
    const startingProcess = await show('MainPID')

    await machine.run(`sleep ${WATCHDOG_SECONDS + 5}; fsfreeze --unfreeze /var/lib/repl; systemctl start repl`)
    assert.deepEqual([await show('MainPID'), await show('NRestarts')], [startingProcess, '0'])
    await publishAndCheckHistory('slow start')
  })

  await step('a running node that hangs is killed and restarted', async () => {
    await machine.run('systemctl kill --signal STOP repl')
    await machine.waitFor('journalctl --unit repl', /Watchdog timeout/)
    await machine.waitFor('systemctl show --property NRestarts --property SubState repl', /^NRestarts=1\nSubState=running$/)
    await publishAndCheckHistory('hung')
  })

  await step('after a reboot without the volume, no empty node starts, and the node returns with the volume', async () => {
    await machine.shutDown()
    await machine.boot([])
    await machine.waitFor('systemctl is-active network-online.target', /^active$/)
    assert.match(await machine.run('systemctl list-jobs --no-legend repl.service'), /start +waiting/)
    assert.equal(await machine.run('find /var/lib/repl -type f 2>/dev/null || true'), '')

    machine.attach('volume')
    await machine.waitFor('systemctl status repl', /Status: "node 1, leader, ready"/)
    await publishAndCheckHistory('rebooted')
  })

  await step('a purge stops the node and keeps its data for a new installation', async () => {
    await machine.run('apt purge --yes repl')
    assert.equal(await machine.run('pgrep --exact repl || find /usr/bin/repl /etc/repl/repl.toml /etc/systemd/system/*/repl.service 2>/dev/null || true'), '')

    await machine.run(`${install('new')}; systemctl enable --now repl`)
    await publishAndCheckHistory('installed again')
  })
})
