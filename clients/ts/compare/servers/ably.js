// A minimal mock of Ably, which is a hosted service: `node ably.js PORT`. Speaks its JSON protocol for one channel:
// connect, resume, and attach at the client's position. Only the client is measured.
import {serveChannel} from './channel.js'

const [HEARTBEAT, CONNECTED, ATTACH, ATTACHED, MESSAGE] = [0, 4, 10, 11, 15]
const RESUMED = 1 << 2
const [channel, epoch] = ['news', `${process.pid}-${Date.now()}`]
const serial = (from) => `${epoch}:${from}`

serveChannel(Number(process.argv[2]), {
  onConnect(subscriber, {searchParams}) {
    const connectionKey = searchParams.get('resume') ?? `${Math.random()}`
    const connectionDetails = {
      connectionKey,
      clientId: '*',
      maxMessageSize: 65_536,
      connectionStateTtl: 120_000,
      maxIdleInterval: 15_000,
    }
    subscriber.send(JSON.stringify({action: CONNECTED, connectionId: connectionKey, connectionKey, connectionDetails}))
  },
  onMessage(text, subscriber) {
    const {action, channelSerial = ''} = JSON.parse(text)
    if (action === HEARTBEAT) subscriber.send(JSON.stringify({action}))
    if (action !== ATTACH) return
    const isKnown = channelSerial.startsWith(`${epoch}:`)
    const from = isKnown ? Number(channelSerial.split(':')[1]) : subscriber.end()
    subscriber.send(
      JSON.stringify({action: ATTACHED, channel, channelSerial: serial(from), flags: isKnown ? RESUMED : 0}),
    )
    subscriber.start(from)
  },
  encode: (values, from) =>
    JSON.stringify({
      action: MESSAGE,
      channel,
      channelSerial: serial(from + values.length),
      id: `${epoch}:${from}`,
      timestamp: Date.now(),
      messages: values.map((data) => ({name: channel, data})),
    }),
})
