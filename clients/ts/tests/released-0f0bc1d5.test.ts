// What the released commit 0f0bc1d5 added to the client. It is held as in `released.test.ts`, and never changes either.

import {expect, test} from 'vitest'

import manifest from '../package.json' with {type: 'json'}
import * as repl from '../src/index.js'
import * as react from '../src/react/index.js'
import * as server from '../src/server/index.js'
import * as testing from '../src/testing/index.js'

const implement = <Type>(value: Type): Type => value

/** Takes a value for each of these members of a type. Fails if one is missing, required, or takes less. */
const optional = <Type, Member extends keyof Type>(
  ...values: (object extends Pick<Type, Member> ? Pick<Type, Member> : never)[]
): unknown => values

test('every function that 0f0bc1d5 added is exported', () => {
  const exported = [
    repl.watchRows,
    react.useRows,
    react.useSubscription,
    server.deletePolicy,
    server.getMembers,
    server.isOnline,
    server.lift,
    server.listPolicies,
    server.revoke,
    server.setPolicy,
    server.signToken,
    server.topicName,
    testing.startBroker,
  ]
  for (const value of exported) expect(value).toBeTypeOf('function')
})

test('the package has the entry points that 0f0bc1d5 added', () => {
  expect(Object.keys(manifest.exports)).toEqual(expect.arrayContaining(['./server', './testing']))
})

// Functions

type Topics = {a: number; 'b:*': string}
type Row = {id: number}
type Id = string | number | bigint
type Revoked = {subject: Id} | {tokenId: string}
type Call<Parameters extends unknown[], Result> = (
  client: repl.AnyClient,
  ...rest: [...Parameters, options?: repl.RequestOptions]
) => Promise<Result>

implement<
  (
    client: repl.Client<Topics>,
    topic: 'a',
    source: Promise<Response | AsyncIterable<number>>,
  ) => Promise<repl.PipeResult>
>(repl.pipe<Topics, 'a'>)
implement<(client: repl.Client<Topics>, topic: string, options: repl.WatchRowsOptions<Row>) => {unsubscribe(): void}>(
  repl.watchRows<Row>,
)
implement<(topic: string, options: react.RowsOptions<Row>) => react.RowsView<Row>>(react.useRows<Row>)
implement<
  (
    topics: repl.TopicSelection<'a', 'a'>,
    onMessage: (message: repl.Message<number, 'a'>) => void,
    options?: Omit<react.TopicOptions, 'keep'>,
  ) => react.SubscriptionView
>(react.useSubscription<Topics, 'a'>)
implement<Call<[pattern: string], void>>(server.deletePolicy)
implement<Call<[topic: string], repl.Member<number>[]>>(server.getMembers<number>)
implement<Call<[user: Id], boolean>>(server.isOnline)
implement<Call<[target: Revoked], void>>(server.lift)
implement<Call<[], server.Policy[]>>(server.listPolicies)
implement<Call<[target: Revoked | {ticket: string}], void>>(server.revoke)
implement<Call<[pattern: string, settings: server.PolicySettings], server.Policy>>(server.setPolicy)
implement<(key: string | Uint8Array | undefined, options?: server.TokenOptions) => Promise<string>>(server.signToken)
implement<(first: Id, ...others: Id[]) => string>(server.topicName)
implement<(first: 'b', second: 1) => 'b:1'>(server.topicName<['b', 1]>)
implement<(options?: testing.BrokerOptions) => Promise<testing.Broker>>(testing.startBroker)

// New members of older types

optional<repl.ClientOptions, 'streamPerSubscription'>({streamPerSubscription: true}, {streamPerSubscription: undefined})
optional<repl.PipeResult, 'reason'>({reason: 'lost'}, {reason: 'already-ended'})

// Rows

const row = implement<Row>({id: 1})
const source = implement<repl.RowSource<Row>>({load: (signal: AbortSignal) => new Set(signal.aborted ? [] : [row])})
implement<repl.RowSource<Row>[]>([
  {load: async () => [row], key: ({id}) => id},
  {...source, key: () => ''},
  {...source, key: undefined},
])
implement<repl.WatchRowsOptions<Row>[]>([
  {load: source.load, onChange: (rows) => implement<ReadonlyMap<string, Row>>(rows)},
  {load: source.load, key: source.key, onChange() {}, onLoadError() {}, onError: implement<repl.ReplError>},
])

// React

const error = implement<repl.RefusedError>({name: 'RefusedError', message: '', code: '', status: 403, problem: {}})
const gap = implement<repl.Gap>({requested: '', firstAvailable: '', reason: 'retention', topics: ['']})
implement<react.RowsOptions<Row>[]>([
  {load: source.load},
  {load: source.load, key: source.key, initial: [row] as const},
  {load: source.load, initial: undefined},
])
implement<react.RowsView<Row>[]>([
  {rows: [row] as const, isReady: true, loadError: implement<unknown>(null), error},
  {rows: [], isReady: false, loadError: undefined, error: undefined},
])
implement<react.SubscriptionView[]>([
  {isReady: true, gap: undefined},
  {isReady: true, gap, error},
])

// Names and tokens

implement<server.Id[]>(['', 1, 1n])
implement<server.Level<1>>('1')
implement<server.Joined<['b', 1]>>('b:1')
implement<server.Patterns[]>(['', [''] as const])
implement<server.RevokedTokens[]>([{subject: implement<Id>(1)}, {tokenId: ''}])
implement<server.SigningAlgorithm[]>(['HS256', 'EdDSA', 'ES256', 'RS256'])

const patterns = implement<string | readonly string[] | undefined>('')
const flag = implement<boolean | undefined>(true)
const text = implement<string | undefined>('')
const rights = {publish: patterns, subscribe: patterns, manage: patterns, presence: patterns}
const roles = {service: flag, admin: flag, lift: flag}
optional<server.Rights, keyof typeof rights | keyof typeof roles>({...rights, ...roles})
implement<server.Rights>({})
implement<server.TokenOptions>({})
optional<server.TokenOptions, keyof server.Rights>(implement<server.Rights>({}))
implement<server.TokenOptions>({
  subject: implement<Id | undefined>(1),
  data: implement<unknown>(null),
  expiresIn: implement<number | undefined>(1),
  tokenId: text,
  audience: text,
  issuer: text,
  keyId: text,
  algorithm: implement<server.SigningAlgorithm | undefined>('HS256'),
})

// Policies

const retention = implement<repl.Retention>({})
const settings = implement<server.PolicySettings>({})
implement<server.PolicySettings[]>([
  {retention, autoCreate: true, presence: true},
  {presenceLog: '', expireAfterSeconds: 1, endAfterSeconds: 1, endPermission: 'publish'},
  {presenceLog: null, expireAfterSeconds: null, endAfterSeconds: null, endPermission: 'manage'},
])
implement<server.Policy[]>([
  {pattern: '', retention},
  {pattern: '', retention, declared: true, warning: ''},
])
optional<server.Policy, Exclude<keyof server.PolicySettings, 'retention'>>(settings)

// The webhook

const message = implement<repl.Message<number, 'a'>>({id: '', topic: 'a', seq: 1, value: 1, headers: {}, createdAt: ''})
implement<server.WebhookGap[]>([
  gap,
  {requested: '', firstAvailable: '', reason: 'skipped', topics: [], truncated: true},
])
implement<server.WebhookBody>({messages: [message]})
implement<server.WebhookBody<Topics>>({messages: [message, {...message, topic: 'b:1', value: ''}] as const, gap})

// A broker for tests

implement<testing.BrokerOptions[]>([
  {},
  {config: text, env: {NAME: text}, args: [''] as const, program: text},
  {env: undefined, args: undefined},
])
implement<testing.Broker>({url: '', secret: '', async stop() {}, async [Symbol.asyncDispose]() {}})
