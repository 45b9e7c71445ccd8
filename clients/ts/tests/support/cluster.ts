import {onTestFinished} from 'vitest'

import {Broker, startCluster} from '../../../../tests/browser/support/broker.js'

export {Balancer} from '../../../../tests/browser/support/balancer.js'
export {REPL_BINARY, freePorts, leaderOf} from '../../../../tests/browser/support/broker.js'
export {WAIT_TIMEOUT_MS, until, untilEqual} from '../../../../tests/browser/support/until.js'
export type {Broker}

/** The running test, in the form that the browser tests' helpers expect. */
const test = {after: (callback: () => unknown) => onTestFinished(async () => void (await callback()))}

/** Starts a node, which stops after the test. */
export function startNode(...args: string[]): Promise<Broker> {
  return Broker.start(test, ...args)
}

/** Starts three voters, which stop after the test. */
export function startNodes(...args: string[]): Promise<Broker[]> {
  return startCluster(test, ...args)
}

export function currentTest(): typeof test {
  return test
}
