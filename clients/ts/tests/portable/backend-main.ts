import {startBroker, type BrokerOptions} from '../../src/testing/index.js'
import {runBackend, type Setup} from './backend.js'

/** Starts two brokers, uses and stops one, and forgets the other. */
const [options, privateKeys] = JSON.parse(process.argv[2] ?? '') as [BrokerOptions, Setup['privateKeys']]
const [broker] = await Promise.all([startBroker(options), startBroker(options)])
await runBackend({...broker, privateKeys})
await broker.stop()
console.log('passed')
