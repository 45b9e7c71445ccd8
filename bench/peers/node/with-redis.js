// Node.js with Redis: messages go through Redis Pub/Sub, which stores nothing, to any number of processes.

import {createClient} from 'redis'

import {deliver, serve, brokerUrl} from './chat.js'

const subscribers = new Set()
const publisher = await createClient({url: brokerUrl}).connect()
const subscriber = await createClient({url: brokerUrl}).connect()
await subscriber.subscribe('chat', (message) => deliver(message, subscribers))

serve((message) => publisher.publish('chat', message), subscribers)
