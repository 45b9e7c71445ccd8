// What the released commit a622645 added to the client. It is held as in `released.test.ts`, and never changes either.

import {expect, test} from 'vitest'

import * as repl from '../src/index.js'
import type * as react from '../src/react/index.js'

const implement = <Type>(value: Type): Type => value

/** Takes a value for each of these members of a type. Fails if one is missing, required, or takes less. */
const optional = <Type, Member extends keyof Type>(
  ...values: (object extends Pick<Type, Member> ? Pick<Type, Member> : never)[]
): unknown => values

test('every function that a622645 added is exported', () => {
  for (const value of [repl.pipe, repl.publishAll, repl.refreshToken, repl.response]) {
    expect(value).toBeTypeOf('function')
  }
})

// Functions

type Topics = {a: number}
type Source = Response | Promise<Response> | AsyncIterable<number>
type Patience = {signal?: AbortSignal; patienceMs?: number}
type Watched = Pick<repl.Client, 'onState'>

implement<
  (client: repl.Client<Topics>, topic: 'a', source: Source, options?: repl.PipeOptions) => Promise<repl.PipeResult>
>(repl.pipe<Topics, 'a'>)
implement<
  (
    client: repl.Client<Topics>,
    messages: readonly repl.TopicMessage<Topics>[],
    options?: Patience,
  ) => Promise<(repl.Acknowledgement & {readonly topic: string})[]>
>(repl.publishAll<Topics>)
implement<(client: Watched) => Promise<void>>(repl.refreshToken)
implement<(client: Watched, topic: string, options?: repl.ResponseOptions) => Promise<Response>>(repl.response)

// New types

const {signal} = new AbortController()
const change = implement<repl.PresenceLogChange>({topic: '', user: '', event: 'joined', members: 1, online: true})
implement<repl.PresenceLogValue>({changes: [change, {...change, event: 'left'}]})
implement<repl.PipeOptions[]>([{}, {signal}, {signal: undefined}])
implement<repl.PipeResult>({stopped: false})
implement<repl.ResponseOptions[]>([
  {},
  {signal, patienceMs: 1},
  {signal: null},
  {signal: undefined, patienceMs: undefined},
])
implement<repl.TopicMessage>({topic: '', value: null})
implement<repl.TopicMessage<Topics, 'a'>>({topic: 'a', value: 1, key: '', headers: {}, type: '', end: true})

// New members of older types

optional<repl.ClientOptions, 'compress'>({compress: true}, {compress: undefined})
optional<repl.PublishOptions, 'latest'>({latest: true})
optional<repl.PublisherOptions, 'stopOnFailure'>({stopOnFailure: true})
optional<repl.SubscribeOptions, 'ignoreGaps'>({ignoreGaps: true})
optional<repl.Topic, 'presenceLog' | 'endAfterSeconds' | 'endPermission' | 'warning'>(
  {presenceLog: '', endAfterSeconds: 1, endPermission: 'publish', warning: ''},
  {endPermission: 'manage'},
)
optional<repl.TopicSettings, 'presenceLog' | 'endAfterSeconds' | 'endPermission'>(
  {presenceLog: '', endAfterSeconds: 1, endPermission: 'publish'},
  {presenceLog: null, endAfterSeconds: null, endPermission: 'manage'},
)

// React

const error = implement<repl.RefusedError>({name: 'RefusedError', message: '', code: '', status: 403, problem: {}})
optional<react.TopicOptions, 'ignoreGaps'>({ignoreGaps: true})
optional<react.TopicsOptions, 'ignoreGaps'>({ignoreGaps: true})
optional<react.TopicView<never, never>, 'error'>({error})
optional<react.TopicsView<never>, 'error'>({error})
optional<react.PresenceView, 'error'>({error})
