// Node.js with repl: the application publishes to repl, and subscribers read from repl directly. A message is
// acknowledged once repl has stored it.

import {Agent, request} from 'node:http'

import {serve, brokerUrl} from './chat.js'

const agent = new Agent({keepAlive: true, maxSockets: 64})

function publish(message) {
  const body = `{"value":${message}}`
  const headers = {'Content-Type': 'application/json', 'Content-Length': Buffer.byteLength(body)}
  return new Promise((resolve, reject) => {
    const publishing = request(brokerUrl, {agent, method: 'POST', headers}, (response) => {
      response.resume()
      response.on('end', () => (response.statusCode === 201 ? resolve() : reject(new Error(`${response.statusCode}`))))
    })
    publishing.on('error', reject)
    publishing.end(body)
  })
}

serve(publish, new Set())
