// All that the client exported in the released commit 64f7c26. `tsc` fails here if an export or a member is removed, or
// if a type gains a required member, since programs that implement it would no longer compile.
//
// This file never changes: make the new member optional, or keep the old name as a deprecated alias.

import {expect, test} from 'vitest'

import * as repl from '../src/index.js'
import * as react from '../src/react/index.js'
import * as shared from '../src/shared/index.js'

/** Takes a value with just the required members of a type. `_Optional` names the others. */
const implement = <Type, _Optional extends keyof Type = never>(value: Type): Type => value

test('every released function, class and component is exported', () => {
  const exported = [
    repl.changeTopic,
    repl.createClient,
    repl.createPublisher,
    repl.createTopic,
    repl.deleteTopic,
    repl.getCluster,
    repl.getCursor,
    repl.getOccupancy,
    repl.getTopic,
    repl.history,
    repl.listTopics,
    repl.InvalidValueError,
    repl.RefusedError,
    repl.ReplError,
    repl.UnavailableError,
    shared.createSharedClient,
    react.ReplProvider,
    react.useClient,
    react.useConnection,
    react.useNow,
    react.usePresence,
    react.useTopic,
    react.useTopics,
  ]
  for (const value of exported) expect(value).toBeTypeOf('function')
})

// Errors

const error = implement<repl.ReplError>({name: '', message: '', code: ''})
implement<repl.InvalidValueError>({...error, name: 'InvalidValueError', topic: '', issues: [{message: ''}]})
implement<repl.RefusedError>({...error, name: 'RefusedError', status: 400, problem: {}})
implement<repl.UnavailableError>({...error, name: 'UnavailableError', code: 'busy', retryMs: 0, status: undefined})
implement<repl.UnavailableCode[]>([
  'unreachable',
  'timeout',
  'stalled',
  'buffered',
  'ended',
  'not-a-broker',
  'busy',
  'no-way',
])

// What the broker returns

const cursor = implement<repl.Cursor>('')
const acknowledgement = implement<repl.Acknowledgement>({id: cursor, seq: 1, repeated: false})
const response = implement<repl.ApiResponse>({status: 200, body: null})
const message = implement<repl.Message<number, 'a'>, 'type' | 'end'>({
  id: cursor,
  topic: 'a',
  seq: 1,
  value: 1,
  headers: {},
  createdAt: '',
})
const gap = implement<repl.Gap>({requested: cursor, firstAvailable: cursor, reason: 'retention', topics: ['']})
const member = implement<repl.Member<number>, 'data'>({id: '', since: ''})
const node = implement<repl.ClusterNode, 'peerAddr' | 'silentMs' | 'lag' | 'cpu' | 'clockOffsetMs'>({
  id: 1,
  role: 'leader',
  clientUrl: '',
  state: 'up',
  applied: 0,
  cores: 1,
  connections: 0,
  version: '',
})
implement<repl.Cluster>({cluster: '', leader: null, term: 1, nodes: [node]})
implement<repl.Occupancy>({topic: '', streams: 0, complete: true})
implement<repl.Topic, 'expireAfterSeconds' | 'ended'>({
  name: '',
  messages: 0,
  bytes: 0,
  firstSeq: 1,
  nextSeq: 1,
  subscribers: 0,
  retention: {maxMessages: 1, maxBytes: 1, maxAgeSeconds: 1},
  presence: false,
  createdAt: '',
})
implement<repl.UserStatus, 'since'>({user: '', online: true})
implement<repl.ConnectionState[]>([
  {kind: 'idle'},
  {kind: 'connecting', attempt: 0},
  {kind: 'catching-up', url: ''},
  {kind: 'live', url: ''},
  {kind: 'offline', retryMs: 0, error},
  {kind: 'denied', error},
  {kind: 'closed'},
])

// Objects with methods

const subscription = implement<repl.Subscription>({ready: Promise.resolve(), cursor, unsubscribe() {}})
const stream = implement<repl.MessageStream<never>>({...subscription, async *[Symbol.asyncIterator]() {}})
const presence = implement<repl.Presence<never>>({
  ...subscription,
  members: new Map(),
  async *[Symbol.asyncIterator]() {},
})
const client = implement<repl.Client>({
  state: {kind: 'idle'},
  onState: () => () => {},
  now: () => 0,
  subscribe: () => stream,
  presence: () => presence,
  status: () => subscription,
  publish: async () => acknowledgement,
  request: async () => response,
  check: (_topic, value) => value,
  close() {},
})
implement<repl.AnyClient>({request: async () => response})
implement<repl.Publisher<number>>({publish: async () => acknowledgement, async flush() {}})
implement<repl.Clock>({now: () => 0, date: () => 0, after: () => () => {}, random: () => 0})

// Options

type Callbacks = 'onGap' | 'onDeleted' | 'onEnd' | 'onError'
type Patience = 'signal' | 'patienceMs'

implement<
  repl.ClientOptions,
  'token' | 'as' | 'topics' | 'onGap' | 'keepAliveMs' | 'answerMs' | 'backoffMinMs' | 'backoffMaxMs' | 'fetch' | 'clock'
>({url: ''})
implement<repl.SchemalessOptions, keyof repl.ClientOptions>({url: ''})
implement<repl.HistoryOptions, 'after' | 'before' | 'reverse' | 'pageSize' | Patience>({})
implement<repl.MessageOptions, 'key' | 'headers' | 'type' | 'end'>({})
implement<repl.PresenceOptions<number>, 'onJoin' | 'onLeave' | 'onUpdate' | 'onChange' | 'onError' | 'signal'>({})
implement<repl.PublishOptions, keyof repl.MessageOptions | Patience>({})
implement<repl.PublisherOptions, 'batchMax' | 'lingerMs' | 'queueMax' | Patience>({})
implement<repl.Request, 'method' | 'headers' | 'body' | Patience>({path: ''})
implement<repl.RequestOptions, Patience>({})
implement<repl.Retention, 'maxMessages' | 'maxBytes' | 'maxAgeSeconds'>({})
implement<repl.SubscribeOptions, 'from' | 'signal' | Callbacks>({})
implement<repl.TopicSettings, 'presence' | 'expireAfterSeconds'>({})
implement<repl.StartPosition[]>(['now', 'earliest', {after: cursor}, {last: 1}, {since: new Date()}])
implement<repl.TopicSelection<'a', 'b:*'>[]>(['a', ['a'], {match: 'b:*'}, {topics: ['a'], match: ['b:*']}])
implement<repl.TokenReason[]>(['first', 'expiring', 'refused'])
implement<repl.TokenSource[]>(['', () => '', async () => ''])
implement<repl.UrlSource[]>(['', [''], () => '', async () => ['']])
implement<shared.SharedOptions, 'name' | 'worker'>({})

// Schemas, and the types of topics

type Topics = {a: number; 'b:*': string}

const schema = implement<repl.Schema<string, number>>({
  '~standard': {version: 1, vendor: '', validate: () => ({value: 1})},
})
implement<repl.SchemaResult<number>[]>([{value: 1}, {issues: [{message: ''}]}])
implement<repl.Schemas>({a: schema})
implement<repl.MapOf<{a: typeof schema}>>({a: schema})
implement<repl.TopicMap>({a: 1})
implement<repl.EntryOf<Topics, 'a'>>(1)
implement<repl.InputOf<{a: typeof schema}, 'a'>>('')
implement<repl.ValueOf<{a: typeof schema}, 'a'>>(1)
implement<repl.MessageOf<Topics, 'a'>>(message)
implement<repl.NamesOf<'b:*'>>('b:1')
implement<repl.PatternOf<Topics>>('b:*')
implement<repl.TopicOf<Topics>>('b:1')
implement<repl.ExplicitTopics<{topics: 'a'}>>('a')
implement<repl.SelectedTopics<{match: 'b:*'}>>('b:1')

// Deprecated names

implement<repl.Answer>(response)
implement<repl.AskOptions>({})
implement<repl.From>('now')
implement<repl.ListedIn<{topics: 'a'}>>('a')
implement<repl.NamedIn<'a'>>('a')
implement<repl.PlainOptions>({url: ''})
implement<repl.Trouble>('busy')
implement<repl.Wanted<'a', 'b:*'>>('a')

// React

implement<Parameters<typeof react.ReplProvider>[0], 'children'>({client})
implement<react.TopicOptions, 'keep' | 'from' | Callbacks>({})
implement<react.TopicsOptions<number>, 'version' | 'from' | Callbacks>({})
implement<react.InitialOptions<number>, keyof react.TopicsOptions>({initial: [{topic: '', value: 1}]})
implement<react.TopicRow<typeof message>, keyof typeof message>({topic: 'a', value: 1})
implement<react.TopicView<typeof message, number>>({
  messages: [message],
  isReady: true,
  gap,
  hasEnded: false,
  publish: async () => {},
})
implement<react.TopicsView<typeof message>>({messages: [message], byTopic: new Map(), isReady: true, gap})
implement<react.PresenceView<number>>({members: [member], isReady: true})
