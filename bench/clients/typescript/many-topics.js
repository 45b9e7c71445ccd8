import {concurrently, importPeer, repl, serve, settings} from './worker.js'

const {url, topics, bursts, value} = settings

/** @param {(n: number) => Promise<unknown>} publish */
async function publishInBursts(publish) {
  for (let burst = 0; burst < bursts; burst++) await concurrently(topics, publish)
}

await serve({
  async repl() {
    const client = repl.createClient({url})
    return () => publishInBursts((n) => client.publish(`user:${n}`, value))
  },
  async nats() {
    const {connect} = await importPeer('@nats-io/transport-node')
    const {jetstream} = await importPeer('@nats-io/jetstream')
    const stream = jetstream(await connect({servers: url}))
    return () => publishInBursts((n) => stream.publish(`user.${n}`, JSON.stringify(value)))
  },
})
