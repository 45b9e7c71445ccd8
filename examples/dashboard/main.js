import {createApp} from './app.js'
import {Database} from './database.js'
import {OrderPublisher} from './publisher.js'

const {PORT = '8083', BROKERS = 'http://127.0.0.1:7375'} = process.env

/** The brokers may still be starting, so retry for a minute. */
const RETRY = {patienceMs: 60_000}

const CHANGE_EVERY_MS = 400

const brokers = BROKERS.split(',')
const publisher = new OrderPublisher(brokers)
const database = new Database((order) => publisher.publish(order))
const app = createApp({database, brokers})
app.listen(Number(PORT), '127.0.0.1', () => {
  console.log(`the dashboard is at http://localhost:${app.address().port}/`)
})
await publisher.prepare(RETRY)
setInterval(() => database.simulateChange(), CHANGE_EVERY_MS)
