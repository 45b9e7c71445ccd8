// What the released commit eeb29e85 added to the client. It is held as in `released.test.ts`, and never changes either.

import {expect, test} from 'vitest'

import * as repl from '../src/index.js'

const implement = <Type>(value: Type): Type => value

/** Takes a value for each of these members of a type. Fails if one is missing, required, or takes less. */
const optional = <Type, Member extends keyof Type>(
  ...values: (object extends Pick<Type, Member> ? Pick<Type, Member> : never)[]
): unknown => values

test.each(['stream', 'polling'] as const)('the option `transport` selects %s, as in eeb29e85', async (transport) => {
  const urls: URL[] = []
  const client = repl.createClient({
    url: 'http://broker.invalid',
    transport,
    fetch(input) {
      urls.push(new URL(new Request(input).url))
      return Promise.resolve(Response.json({code: 'invalid-query'}, {status: 400}))
    },
  })

  await expect(client.subscribe('news', () => {}, {onError() {}}).ready).rejects.toThrow(repl.RefusedError)
  client.close()

  expect(urls.find((url) => url.pathname === '/sse')?.searchParams.has('wait')).toBe(transport === 'polling')
})

// New members of older types

type State<Kind> = Extract<repl.ConnectionState, {kind: Kind}>

optional<repl.ClientOptions, 'transport'>({transport: implement<'stream' | 'polling' | undefined>('polling')})
optional<repl.ClusterNode, 'learner'>({learner: implement<boolean>(true)})
optional<State<'catching-up'>, 'transport'>({transport: 'polling'})
optional<State<'live'>, 'transport'>({transport: 'polling'})

// Programs read these members, so their types can't grow either.

implement<(node: repl.ClusterNode) => boolean | undefined>((node) => node.learner)
implement<(state: State<'catching-up' | 'live'>) => 'polling' | undefined>((state) => state.transport)
