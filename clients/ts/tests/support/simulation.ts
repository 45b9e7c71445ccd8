import {onTestFinished} from 'vitest'

import {createClient, type Client, type SchemalessOptions} from '../../src/index.js'
import {encodeToken} from '../model/broker/token.js'
import {Random} from '../model/random.js'
import {drawSettings} from '../model/settings.js'
import {BROKER_URL} from '../model/world/network.js'
import {World} from '../model/world/world.js'

export const ROUND_TRIP_MS = 150

/** The model's broker in virtual time, behind a link with a constant round trip. */
export class Simulation extends World {
  /** The queries of the requests for streams. */
  readonly streams: URLSearchParams[] = []

  constructor() {
    const random = new Random(1)
    super(
      {...drawSettings(random), runtime: 'server', connections: Infinity, transport: 'stream', messageChars: 4},
      random,
    )
    this.network.delayMs = () => ROUND_TRIP_MS / 2
  }

  sign(topics = ['*'], sub = 'ada', seconds = 3_600): string {
    const exp = this.clock.date() / 1_000 + seconds
    return encodeToken({sub, jti: `${exp}`, exp, repl: {subscribe: topics, publish: topics}})
  }

  connect(options: Partial<SchemalessOptions> = {}): Client {
    const client = createClient({
      url: BROKER_URL,
      clock: this.clock,
      token: this.sign(),
      fetch: (url, init) => {
        const {searchParams} = new URL(`${url}`)
        if (searchParams.has('topic')) this.streams.push(searchParams)
        return this.network.fetch(url, init)
      },
      ...options,
    })
    client.onState(() => {})
    onTestFinished(client.close)
    return client
  }

  repeat(intervalMs: number, action: () => void): void {
    action()
    this.clock.after(intervalMs, () => this.repeat(intervalMs, action))
  }

  /** Advances the time until a promise resolves, and returns how long that took. */
  async measure(promise: Promise<unknown>): Promise<number> {
    const startedAt = this.clock.now()
    let isSettled = false
    void Promise.allSettled([promise]).then(() => (isSettled = true))
    while (!isSettled) {
      if (this.clock.now() > startedAt + 60_000) throw new Error('the promise does not settle')
      await this.clock.advance(5)
    }
    await promise
    return this.clock.now() - startedAt
  }
}
