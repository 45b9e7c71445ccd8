import {expect, onTestFinished, test} from 'vitest'

import {createClient} from '../src/index.js'
import {FakeClock} from './support/clock.js'
import {problem} from './support/mock-server.js'

const TOKEN_LIFE_SECONDS = 10

const EXPIRED = problem({code: 'invalid-token', reason: 'expired'})

/** Makes one request. Each attempt takes the next of `transitSeconds` to reach the broker, which then checks its token. */
async function requestSlowly(transitSeconds: number[]): Promise<unknown> {
  const clock = new FakeClock()
  const expiries = new Map<string | null, number>()

  const token = (): string => {
    const exp = clock.date() / 1_000 + TOKEN_LIFE_SECONDS
    const jwt = `e30.${Buffer.from(JSON.stringify({exp})).toString('base64url')}.x`
    expiries.set(`Bearer ${jwt}`, exp * 1_000)
    return jwt
  }

  const fetch = async (_url: unknown, init?: RequestInit): Promise<Response> => {
    for (let secondsLeft = transitSeconds.shift() ?? 0; secondsLeft > 0; secondsLeft--) {
      await new Promise((resolve) => setImmediate(resolve))
      clock.advance(1_000)
    }

    const expiresAt = expiries.get(new Headers(init?.headers).get('Authorization')) ?? 0
    if (clock.date() < expiresAt) return Response.json({topics: []})
    return Response.json(EXPIRED, {status: 401, headers: {'Content-Type': 'application/problem+json'}})
  }

  const client = createClient({url: 'http://127.0.0.1', token, fetch, clock, answerMs: 60_000})
  onTestFinished(() => client.close())
  return client.request({path: '/topics'})
}

test('a request whose tokens keep expiring in transit succeeds with a fresh one', async () => {
  // Tokens are renewed every 8 s, so the current one has 5 s left at each rejection.
  await expect(requestSlowly([13, 8, 8, 8])).resolves.toBeDefined()
})

test('a request fails if even a fresh token expires in transit', async () => {
  await expect(requestSlowly([13, 8, 8, 13])).rejects.toMatchObject({code: 'invalid-token'})
})
