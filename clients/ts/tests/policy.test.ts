// The cases of the retry policy that all clients share.
import {readFileSync} from 'node:fs'

import {expect, test} from 'vitest'

import type {UnavailableError} from '../src/basics/error.js'
import {createContext} from '../src/client/context.js'
import {send} from '../src/requests/http.js'
import {decide, type RequestKind} from '../src/requests/policy.js'

/** See tests/retries/README.md. */
interface Case {
  readonly name: string
  readonly request?: RequestKind
  readonly bytes?: number
  readonly response: 'none' | 'unreadable' | {status: number; body: unknown; retryAfter?: string; endless?: boolean}
  readonly hasMetBroker?: boolean
  readonly canRenew?: boolean
  readonly probes?: boolean[]
  readonly rejections?: number
  readonly browser?: boolean
  readonly expect: object
}

const cases: Case[] = JSON.parse(readFileSync(new URL('../../../tests/retries/cases.json', import.meta.url), 'utf8'))

function toResponse(response: Case['response']): Response {
  if (typeof response === 'string') throw new TypeError('fetch failed')
  const {status, body, retryAfter, endless} = response
  const filler = new Uint8Array(65_536).fill('x'.charCodeAt(0))
  const stream = new ReadableStream({
    start: (output) => output.enqueue(Buffer.from(typeof body === 'string' ? body : JSON.stringify(body))),
    pull: (output) => (endless ? output.enqueue(filler) : output.close()),
  })
  return new Response(stream, {status, headers: retryAfter ? {'Retry-After': retryAfter} : {}})
}

/** Sends one request that gets the case's response, and returns what the client makes of it. */
async function outcomeOf(given: Case): Promise<object> {
  const {request: kind = 'publish', bytes = 100, response, browser: isBrowser = false} = given
  const {hasMetBroker = true, canRenew = false, probes = [], rejections = 0} = given
  const context = createContext({url: [], fetch: async () => toResponse(response)})
  try {
    await send(context, 'http://broker', undefined, {path: '/'.padEnd(bytes, 'x'), expects: 'seq'})
    return {action: 'accept'}
  } catch (caught) {
    const error = caught as UnavailableError
    const isUnreadable = response === 'unreadable'
    const decision = decide(error, {kind, isBrowser, isUnreadable, hasMetBroker, canRenew, probes, rejections})
    const members = Object.entries({...decision, waitMs: decision.action === 'retry' && error.retryMs})
    return Object.fromEntries(members.filter(([, value]) => value))
  }
}

test.each(cases)('$name', async (given) => expect(await outcomeOf(given)).toEqual(given.expect))
