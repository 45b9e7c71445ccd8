// client.mjs TOPIC URL… uses a release's TypeScript client as tests/it/chaos/released_clients.rs describes.
// `build` copies it into that release's package, where the package's name resolves.
import {setTimeout} from 'node:timers/promises'

import {createClient} from '@repl-broker/client'

const PUBLISH_INTERVAL_MS = 50

const [topic, ...url] = process.argv.slice(2)
const client = createClient({url})

async function subscribe() {
  const subscription = client.subscribe(topic, {from: 'earliest', onGap: () => console.log('gap')})
  for await (const {id} of subscription) console.log('received', id)
}

async function publish() {
  process.stdin.resume()
  for (let value = 0, end = false; !end; value++) {
    await setTimeout(PUBLISH_INTERVAL_MS)
    end = process.stdin.readableEnded
    const {id} = await client.publish(topic, value, {end})
    console.log('published', id)
  }
}

await Promise.all([subscribe(), publish()])
client.close()
