import {once} from 'node:events'
import {Worker} from 'node:worker_threads'

import {onTestFinished} from 'vitest'

import {startBalancingNginx} from '../../../../tests/browser/support/proxy.js'
import {bundle} from './bundle.js'
import {currentTest, type Broker} from './cluster.js'
import {listen, type Held, type Scanner} from './scanner.js'

export async function startScanner(upstream: string, held?: Held): Promise<Scanner> {
  const scanner: Scanner = {url: '', held}
  onTestFinished(await listen(scanner, upstream))
  return scanner
}

/** Starts a scanner in a thread of its own, where many clients can't delay it. Returns its URL. */
export async function startScannerThread(upstream: string, scanner: Partial<Scanner>): Promise<string> {
  const source = encodeURIComponent(await bundle('tests/support/scanner-thread.ts'))
  const worker = new Worker(new URL(`data:text/javascript,${source}`), {workerData: {upstream, scanner}})
  onTestFinished(async () => void (await worker.terminate()))
  return (await once(worker, 'message'))[0] as string
}

/** Starts an nginx that sends each request to the next node. */
export function startNginx(nodes: readonly Broker[], isBuffering: boolean): Promise<string> {
  return startBalancingNginx(
    currentTest(),
    nodes.map(({url}) => url),
    isBuffering,
  )
}
