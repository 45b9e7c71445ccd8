export {startBroker, type BrokerOptions, type Broker} from './broker.js'
