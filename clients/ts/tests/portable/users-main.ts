// A server that subscribes for 1,000 users, and publishes to those who have a stream. Its argument is the broker's URL.
import process from 'node:process'

import {createClient} from '../../src/index.js'

const client = createClient({url: process.argv[2] ?? '', streamPerSubscription: true, answerMs: 120_000})
let [ready, served, waiting] = [0, 0, '']
client.onState((state) => state.kind === 'offline' && (waiting = state.error.message))
const expected = Number(process.argv[3])
await new Promise<void>((resolve) => {
  for (let user = 0; user < 1_000; user++)
    client
      .subscribe('news', () => ++served === expected && done())
      .ready.then(
        () => ++ready === expected && resolve(),
        () => {},
      )
})
await client.publish('news', 'for all')

function done(): void {
  console.log(JSON.stringify({served, waiting}))
  client.close()
}
