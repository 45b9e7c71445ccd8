// The cluster of docs/production.md, on which the operator's other pages build.
import {delimiter, dirname} from 'node:path'

import {LONG_TIMEOUT_ENV, REPL_BINARY} from '../../browser/support/broker.js'
import {Document} from '../../browser/support/document.js'
import {until} from '../../browser/support/until.js'
import {startMachine} from './machines.js'

/** @typedef {import('../../browser/support/shell.js').Shell} Shell */

export const GUIDE = Document.of('docs/production.md')
export const SETUP = {
  ...GUIDE.codeBlocks('Make the keys', 'sh', 'keys'),
  ...GUIDE.codeBlocks('Write the settings', 'sh', 'file', 'variables'),
  ...GUIDE.codeBlocks('Start the nodes', 'sh', 'start', 'publish'),
}
const {monitor} = Document.of('docs/monitoring.md').codeBlocks('Health checks', 'sh', 'monitor')

export const HOSTS = ['10.0.0.1', '10.0.0.2', '10.0.0.3']

const TIMING = {...LONG_TIMEOUT_ENV, REPL_DRAIN_WINDOW: '1s'}
export const ENV = {...TIMING, PATH: dirname(REPL_BINARY) + delimiter + process.env.PATH}

/**
 * Starts a machine for each of the folders that the guide has made, and its node.
 *
 * @param {import('node:test').TestContext} t
 * @param {Shell} workstation
 * @param {Record<string, string>} variables Settings in addition to the guide's.
 * @returns {Promise<Shell[]>} Root's terminal on each machine, in the machine's folder.
 */
export async function startNodes(t, workstation, variables, hosts = HOSTS) {
  const lines = Object.entries({...TIMING, ...variables}).map(([name, value]) => `${name}=${value}`)
  const machines = []
  for (const host of hosts) {
    const machine = await startMachine(t, workstation, host)
    await machine.run(`cd '${workstation.dir}/${host}'; echo '${lines.join('\n')}' >>repl.env`)
    machines.push(machine)
  }
  await runOnAll(machines, SETUP.start)
  return machines
}

/**
 * @param {Shell[]} machines
 * @param {string} commands
 */
export function runOnAll(machines, commands) {
  return Promise.all(machines.map((machine) => machine.run(commands)))
}

/**
 * Waits until the commands for monitoring show a healthy cluster of three voters.
 *
 * @param {Shell} workstation
 */
export async function untilHealthy(workstation) {
  await until('a healthy cluster', async () => {
    const output = await workstation.run(`(unset REPL_TOKEN\n${monitor}grep ^repl_voters metrics.txt) || true`)
    return /\bOK\b.*^repl_voters 3$/ms.test(output)
  })
}
