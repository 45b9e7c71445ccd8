import {parentPort, workerData} from 'node:worker_threads'

import {listen, type Scanner} from './scanner.js'

const {scanner, upstream} = workerData as {scanner: Scanner; upstream: string}
await listen(scanner, upstream)
parentPort?.postMessage(scanner.url)
