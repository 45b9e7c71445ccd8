// What the released commit a7eee100 added to the client. It is held as in `released.test.ts`, and never changes either.

import {expect, test} from 'vitest'

import * as repl from '../src/index.js'
import type * as react from '../src/react/index.js'

const implement = <Type>(value: Type): Type => value

/** Takes a value for each of these members of a type. Fails if one is missing, required, or takes less. */
const optional = <Type, Member extends keyof Type>(
  ...values: (object extends Pick<Type, Member> ? Pick<Type, Member> : never)[]
): unknown => values

test('`tokenFor` gets the topics that the client needs, and takes precedence over `token`, as in a7eee100', async () => {
  const requests: repl.TokenRequest[] = []
  const authorizations: (string | null)[] = []
  const client = repl.createClient({
    url: 'http://broker.invalid',
    token: 'general',
    tokenFor(request) {
      requests.push(request)
      return 'specific'
    },
    fetch(input, init) {
      authorizations.push(new Request(input, init).headers.get('Authorization'))
      return Promise.resolve(Response.json({code: 'invalid-query'}, {status: 400}))
    },
  })

  await expect(client.publish('news', 1)).rejects.toThrow(repl.RefusedError)
  client.close()

  expect(requests).toMatchObject([{reason: 'first', subscribe: [], publish: ['news']}])
  expect(authorizations[0]).toBe('Bearer specific')
})

// New types

interface TokenRequest {
  readonly reason: 'first' | 'expiring' | 'refused'
  readonly subscribe: string[]
  readonly publish: string[]
}

implement<(request: TokenRequest) => repl.TokenRequest>((request) => request)
implement<repl.LiveList>({unsubscribe() {}})
optional<repl.LiveList, 'reload'>({reload() {}})

// New members of older types

optional<repl.ClientOptions, 'tokenFor'>({
  tokenFor: implement<(request: TokenRequest) => string | Promise<string>>(() => 'token'),
})
optional<react.RowsView<unknown>, 'reload'>({reload() {}})

// Programs read these members, so their types can't grow either.

implement<(request: repl.TokenRequest) => TokenRequest>((request) => request)
implement<(list: ReturnType<typeof repl.watchRows>) => repl.LiveList>((list) => list)
implement<(list: repl.LiveList | react.RowsView<unknown>) => void>((list) => list.reload?.())
