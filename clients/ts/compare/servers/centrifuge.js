// A minimal mock of Centrifugo, which package registries don't have: `node centrifuge.js PORT`. Speaks its JSON
// protocol for one channel with history and recovery. Only the client is measured.
import {serveChannel} from './channel.js'

const [channel, epoch] = ['news', `${process.pid}-${Date.now()}`]
const publication = (data, offset) => ({data, offset: offset + 1})

function respond(subscriber, {id, connect, subscribe}) {
  if (connect) subscriber.send(JSON.stringify({id, connect: {client: `${id}`, version: 'mock', ping: 25, pong: true}}))
  if (!subscribe) return
  const end = subscriber.end()
  const isKnown = subscribe.recover && subscribe.epoch === epoch
  const recovery = subscribe.recover ? {was_recovering: true, recovered: isKnown} : {}
  subscriber.send(
    JSON.stringify({
      id,
      subscribe: {recoverable: true, positioned: true, epoch, offset: isKnown ? subscribe.offset : end, ...recovery},
    }),
  )
  subscriber.start(isKnown ? subscribe.offset : end)
}

serveChannel(Number(process.argv[2]), {
  onMessage(text, subscriber) {
    for (const line of text.split('\n')) respond(subscriber, JSON.parse(line))
  },
  encode: (values, offset) =>
    values.map((data, n) => JSON.stringify({push: {channel, pub: publication(data, offset + n)}})).join('\n'),
})
