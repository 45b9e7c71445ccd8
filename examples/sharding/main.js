import {mkdtempSync, rmSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {createApp} from './app.js'
import {Demo} from './demo.js'
import {sampleMessages} from './people.js'

const {PORT = '8084', BROKER_PORT = '7375', PROGRAM: REPL_BINARY} = process.env

const TALK_EVERY_MS = 400

/** Retention of each channel. A cluster that is being removed stays readable for this long. */
const RETENTION = {maxAgeSeconds: 120}

const dir = mkdtempSync(join(tmpdir(), 'repl-sharding-'))
const demo = new Demo({program: REPL_BINARY, port: Number(BROKER_PORT), dir, retention: RETENTION})

async function stop() {
  await demo.close()
  rmSync(dir, {recursive: true})
  process.exit()
}
process.on('SIGINT', stop)
process.on('SIGTERM', stop)
if (process.stdin.isTTY) process.stdin.setRawMode(true)
process.stdin.on('data', (keys) => /[q\x03]/.test(keys) && stop())

for (let n = 0; n < 3; n++) await demo.add()
const app = createApp(demo)
app.listen(Number(PORT), '127.0.0.1', () => {
  console.log(`the chat is at http://localhost:${app.address().port}/; q stops it`)
})
const lines = sampleMessages()
setInterval(() => {
  const {topic, value} = lines.next().value
  demo.client.publish(topic, value).catch(({message}) => console.error(`can't publish: ${message}`))
}, TALK_EVERY_MS)
