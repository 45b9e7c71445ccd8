import {setImmediate} from 'node:timers/promises'

import {expect, test} from 'vitest'

import manifest from '../package.json' with {type: 'json'}
import {assembleClient} from '../src/client/client.js'
import {createContext} from '../src/client/context.js'
import {refreshToken, type TokenRequest} from '../src/index.js'
import type {ToHub} from '../src/shared/protocol.js'
import {createHubTransport} from '../src/shared/remote.js'
import {VERSION} from '../src/shared/version.js'
import {union} from '../src/streams/selection.js'
import {FakeClock} from './support/clock.js'
import {until} from './support/cluster.js'
import {sign} from './support/tokens.js'

test('the version that separates hubs is that of the package', () => {
  expect(VERSION).toBe(manifest.version)
})

/** A tab with `tokenFor`, whose hub the test plays. */
function openTab() {
  const session = {user: 'ada', asked: [] as string[]}
  const tokenFor = async ({subscribe}: TokenRequest): Promise<string> => {
    session.asked = subscribe
    await setImmediate()
    return sign({subscribe}, {sub: session.user})
  }
  const options = {url: 'http://127.0.0.1', clock: new FakeClock(), tokenFor}
  const context = createContext(options)
  const sent: ToHub[] = []
  const transport = createHubTransport(options, context, () => {
    transport.attach((message) => sent.push(message))
    transport.receive({kind: 'welcome', hub: 'hub', version: VERSION, now: 0})
  })

  const next = (kind: ToHub['kind']) => until(kind, () => sent.find((message) => message.kind === kind))
  const askForToken = (...topics: string[]): void =>
    transport.receive({
      kind: 'ask',
      hub: 'hub',
      id: 1,
      what: 'token',
      reason: 'refused',
      selection: {...union([]), topics},
    })
  return {client: assembleClient(options, context, transport), session, next, askForToken}
}

test('a tab that replaces its only subscription still answers the hub', async () => {
  const {client, session, next, askForToken} = openTab()
  const first = client.subscribe('first')
  await next('add')

  askForToken('other')
  first.unsubscribe()
  client.subscribe('second')
  expect(await next('answer')).toHaveProperty('value')
  expect(session.asked).toEqual(['second', 'other'])
})

test('a tab fetches tokens for the hub after a sign-out and a sign-in', async () => {
  const {client, session, next, askForToken} = openTab()
  for (const user of ['', 'bob']) {
    session.user = user
    await refreshToken(client)
  }
  client.subscribe('inbox')
  await next('add')

  askForToken('doc')
  await next('answer')
  expect(session.asked).toEqual(['inbox', 'doc'])
})

test('an anonymous tab leaves its hub before it gives it a token that names no user', async () => {
  let token = ''
  const options = {url: 'http://127.0.0.1', clock: new FakeClock(), token: () => token}
  const context = createContext(options)
  const users: unknown[] = []
  const transport = createHubTransport(options, context, (user) => users.push(user))
  assembleClient(options, context, transport).subscribe('news')
  await until('a hub', () => users.length === 1)

  token = 'opaque'
  await context.tokens.renew()
  await until('another hub', () => users.length === 2)
  expect(users).toEqual(['', undefined])
})
