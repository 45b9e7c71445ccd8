// Node.js alone: one process sends messages to its own subscribers. It doesn't scale to a second process.

import {deliver, serve} from './chat.js'

const subscribers = new Set()

serve((message) => deliver(message, subscribers), subscribers)
