import {execFile, spawnSync} from 'node:child_process'
import {createHmac, generateKeyPairSync} from 'node:crypto'
import {readdirSync} from 'node:fs'
import {join} from 'node:path'
import {promisify} from 'node:util'

import {describe, expect, expectTypeOf, test} from 'vitest'

import {createClient} from '../src/index.js'
import {getMembers, isOnline, revoke, signToken, topicName, type WebhookBody} from '../src/server/index.js'
import {startBroker, type BrokerOptions} from '../src/testing/index.js'
import {bundle} from './support/bundle.js'
import {REPL_BINARY, startNode, untilEqual, WAIT_TIMEOUT_MS as timeout} from './support/cluster.js'
import {folderWith} from './support/folder.js'
import {problem} from './support/mock-server.js'
import names from './support/topic-names.json' with {type: 'json'}

const run = promisify(execFile)
const SECRET = 's'.repeat(32)

const KEYS = Object.entries({
  EdDSA: generateKeyPairSync('ed25519'),
  ES256: generateKeyPairSync('ec', {namedCurve: 'P-256'}),
  RS256: generateKeyPairSync('rsa', {modulusLength: 2048}),
})
const privateKeys = KEYS.map(([name, {privateKey}]) => [name, `${privateKey.export({type: 'pkcs8', format: 'pem'})}`])

function withPublicKeys(): BrokerOptions {
  const jwks = JSON.stringify({keys: KEYS.map(([, {publicKey}]) => publicKey.export({format: 'jwk'}))})
  return {program: REPL_BINARY, args: ['--token-key-file', join(folderWith({jwks}), 'jwks')]}
}

describe('every function works', () => {
  test.for([
    ['Node.js', process.execPath],
    ['Deno', process.env['DENO'], 'run', '--allow-all'],
    ['Bun', process.env['BUN'], 'run'],
  ])('in %s, with test brokers that leave nothing behind', async ([name, program = '', ...args], {skip}) => {
    const missing = process.env[`NO_${name?.toUpperCase()}`]
    skip(Boolean(missing) || !program, missing)
    const TMPDIR = folderWith({'main.mjs': await bundle('tests/portable/backend-main.ts')})
    const words = [...(args as string[]), join(TMPDIR, 'main.mjs'), JSON.stringify([withPublicKeys(), privateKeys])]
    expect((await run(program, words, {env: {...process.env, TMPDIR}, timeout})).stdout).toBe('passed\n')
    await untilEqual('no directory of a broker', () => readdirSync(TMPDIR), ['main.mjs'])
  })

  test('in workerd, without the APIs of Node.js', async ({skip}) => {
    const {WORKERD = '', NO_WORKERD} = process.env
    skip(Boolean(NO_WORKERD) || !WORKERD, NO_WORKERD)
    await using broker = await startBroker(withPublicKeys())
    const folder = folderWith({
      'worker.js': await bundle('tests/portable/backend-worker.ts'),
      'setup.json': JSON.stringify({...broker, privateKeys}),
      'config.capnp': `using Workerd = import "/workerd/workerd.capnp";
        const config :Workerd.Config = (services = [
          (name = "internet", network = (allow = ["127.0.0.1/32"])),
          (name = "backend", worker = (
            modules = [(name = "worker", esModule = embed "worker.js")],
            bindings = [(name = "setup", json = embed "setup.json")],
            compatibilityDate = "2025-01-01",
          )),
        ]);`,
    })
    expect((await run(WORKERD, ['test', join(folder, 'config.capnp')], {timeout})).stderr).toContain('[ PASS ] backend')
  })
})

describe('signToken', () => {
  /** What the broker's own command makes of a secret; empty if it refuses it. */
  function createToken(secret: string | Uint8Array, ...options: string[]): string {
    const command = ['token', 'create', '--secret-file', join(folderWith({secret}), 'secret'), ...options]
    return spawnSync(REPL_BINARY, command, {encoding: 'utf8'}).stdout.trim()
  }

  function isSignedWith(token: string, secret: string | Uint8Array): boolean {
    return token.endsWith(createHmac('sha256', secret).update(token.split('.', 2).join('.')).digest('base64url'))
  }

  test('says what the command says', async () => {
    const content = (token: string): unknown => {
      const [header, {iat, exp, ...claims}] = token
        .split('.', 2)
        .map((part) => JSON.parse(`${Buffer.from(part, 'base64url')}`))
      return [header, exp - iat, claims]
    }
    const rights = {
      publish: ['a', 'b'],
      subscribe: 'c:*',
      manage: 'd',
      presence: 'e',
      service: true,
      admin: true,
      lift: true,
    }
    const token = await signToken(SECRET, {
      ...rights,
      subject: 7,
      data: 0,
      tokenId: 'f',
      audience: 'g',
      issuer: 'h',
      keyId: 'i',
    })
    const flags = `--publish a,b --subscribe c:* --manage d --presence e --service --admin --lift
      --subject 7 --data 0 --id f --audience g --issuer h --key-id i`
    expect(content(token)).toEqual(content(createToken(SECRET, ...flags.split(/\s+/))))
  })

  test('reads a secret as the command does', async () => {
    const [binary, quoted] = [Buffer.alloc(32, 0xa0), Buffer.from(`"${SECRET}"`)]
    const secrets = [
      [`\ufeff ${SECRET}\r\n`, SECRET],
      ['ü'.repeat(16), 'ü'.repeat(16)],
      [`{${SECRET}`, `{${SECRET}`],
      [binary, binary],
      [quoted, quoted],
    ] as const
    for (const [given, meant] of secrets) {
      expect([createToken(given), await signToken(given)].map((token) => isSignedWith(token, meant))).toEqual([
        true,
        true,
      ])
    }
    for (const unfit of ['short', `-----${SECRET}`]) {
      expect(createToken(unfit)).toBe('')
      await expect(signToken(unfit)).rejects.toThrow(TypeError)
    }
  })

  test('takes keys as variables have them, and names mistakes', async () => {
    const pem = privateKeys[0]?.[1]
    expect(isSignedWith(await signToken(`"${SECRET}"\r`), SECRET)).toBe(true)
    for (const pasted of [`${SECRET}\u00a0`, `\ufeff\u2003'${SECRET}\u00a0'\u00a0`])
      expect(isSignedWith(await signToken(pasted), SECRET)).toBe(true)
    await signToken(JSON.stringify(pem), {algorithm: 'EdDSA'})
    await expect(signToken(undefined)).rejects.toThrow('is its variable set?')
    await expect(signToken(pem)).rejects.toThrow('name the `algorithm`')
    await expect(signToken(pem, {algorithm: 'ES256'})).rejects.toThrow('not one for ES256')
    await expect(signToken(SECRET, {algorithm: 'ES256'})).rejects.toThrow('BEGIN PRIVATE KEY')
    await expect(signToken(SECRET, {sub: 'ada'} as never)).rejects.toThrow('no option `sub`')
    await expect(signToken(SECRET, {subscribe: ['a', undefined]} as never)).rejects.toThrow('must be a string')
    await expect(signToken(SECRET, {expiresIn: '15m'} as never)).rejects.toThrow('number of seconds')
    await expect(signToken(SECRET, {subject: null} as never)).rejects.toThrow('not null')
  })
})

describe('topicName', () => {
  test('gives each id a topic, whose right covers no other', async () => {
    await using broker = await startBroker({program: REPL_BINARY, args: ['--auto-create']})
    const {url, secret} = broker
    const topics = Object.values(names).map((levels) => topicName(...(levels as [string])))
    expect(topics).toEqual(Object.keys(names))
    const backend = createClient({url, token: await signToken(secret, {publish: '**'})})
    await Promise.all([...topics, 'user:ada'].map((topic) => backend.publish(topic, 1)))
    for (const topic of topics) {
      const user = createClient({url, token: await signToken(secret, {subject: 'ada', subscribe: topic})})
      const seen: string[] = []
      await user.subscribe({match: '**'}, (message) => seen.push(message.topic), {from: 'earliest'}).ready
      user.close()
      expect(seen).toEqual([topic])
    }
  })

  test('refuses what is no id', () => {
    for (const id of [undefined, null, '', {}, NaN, 2 ** 60, '\ud800']) {
      expect(() => topicName('user', id as never)).toThrow('an id must be')
    }
    expect(() => topicName('user', 'ü'.repeat(126))).toThrow('257 bytes')
  })
})

test('names and webhook bodies have the types of their topics', () => {
  expectTypeOf(topicName('org', String(7), 'todos')).toEqualTypeOf<`org:${string}:todos`>()
  type Message = WebhookBody<{news: string; 'orders:*': number}>['messages'][number]
  expectTypeOf<Extract<Message, {topic: `orders:${string}`}>['value']>().toEqualTypeOf<number>()
})

test('getMembers reads every page', async () => {
  const {url} = await startNode('--auto-create', '--presence', 'room')
  const backend = createClient({url, fetch: (input, init) => fetch(`${input}`.replace(/limit=\d+/, 'limit=2'), init)})
  expect(await getMembers(backend, 'room')).toEqual([])
  const users = ['a', 'b&c', 'd']
  const subscriptions = users.map((as) => createClient({url, as}).subscribe('room'))
  await untilEqual('all members', async () => (await getMembers(backend, 'room')).map(({id}) => id), users)
  for (const subscription of subscriptions) subscription.unsubscribe()
})

test.each(['.', '..'])('isOnline refuses the id %s, with which it would ask for another path', async (user) => {
  const client = createClient({url: 'http://127.0.0.1', fetch: async () => Response.json({})})
  await expect(isOnline(client, user)).rejects.toThrow(RangeError)
})

test('a signal ends the wait for a node that hangs', async () => {
  const {url, pid} = await startNode()
  process.kill(pid, 'SIGSTOP')
  const client = createClient({url, answerMs: Infinity})
  const options = {signal: AbortSignal.timeout(50)}
  const calls = [
    revoke(client, {subject: 7}, options),
    isOnline(client, 7, options),
    getMembers(client, 'room', options),
  ]
  await Promise.all(calls.map((call) => expect(call).rejects.toMatchObject({name: 'TimeoutError'})))
})

test('a cluster that has no room for a revocation is not asked again', async () => {
  const fetch = async (): Promise<Response> => Response.json(problem({code: 'revocations-full'}), {status: 503})
  const revoked = revoke(createClient({url: 'http://127.0.0.1', fetch}), {subject: 7})
  await expect(revoked).rejects.toMatchObject({name: 'RefusedError', code: 'revocations-full'})
})
