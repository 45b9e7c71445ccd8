import {once} from 'node:events'
import {createServer} from 'node:http'
import type {AddressInfo} from 'node:net'
import {text} from 'node:stream/consumers'

import {onTestFinished} from 'vitest'

import {systemClock} from '../../../src/basics/clock.js'
import {until} from '../../support/cluster.js'
import {sign, startClient, startNodeWithAuth} from '../../support/tokens.js'
import {Broker} from '../broker/broker.js'
import {LOBBY, RETENTION} from '../topics.js'

/** A broker on a local port, and what others than the client under test do to it. */
export interface Target {
  readonly url: string
  delete(topic: string): Promise<void>
  /** Resolves when the user is a member, with a function that lets them leave. */
  join(topic: string, user: string): Promise<() => void>
}

export async function startReal(): Promise<Target> {
  const node = await startNodeWithAuth('--presence', LOBBY, '--presence', 'room:*', '--presence-grace', '1s')
  const headers = {Authorization: `Bearer ${sign({admin: true, manage: ['**'], subscribe: ['**']})}`}
  for (const [topic, maxMessages] of Object.entries(RETENTION)) {
    await node.send('PUT', `/policies/${topic}`, {autoCreate: true, retention: {maxMessages}}, headers)
  }

  return {
    url: node.url,
    delete: (topic) => node.send('DELETE', `/topics/${topic}`, undefined, headers),
    async join(topic, user) {
      const client = startClient(node, sign({subscribe: [topic]}, {sub: user}))
      const presence = client.presence(topic)
      client.subscribe(topic, () => {})
      await until(`${user} in ${topic}`, () => presence.members.has(user))
      return () => client.close()
    },
  }
}

export async function startModel(): Promise<Target> {
  const broker = new Broker(systemClock)
  const server = createServer(async (request, response) => {
    const url = new URL(`${request.url}`, 'http://127.0.0.1')
    const headers = request.headers as Record<string, string>
    broker.handle({method: `${request.method}`, url, headers, body: await text(request)}, response)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => server.close().closeAllConnections())

  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    delete: async (topic) => broker.delete(topic),
    async join(topic, user) {
      broker.toggleMember(topic, user)
      return () => broker.toggleMember(topic, user)
    },
  }
}
