import {ALL_HELD, type Held} from '../support/scanner.js'
import {drawAnswer, drawRedirect, drawRejection, type Answer} from './answer.js'
import type {Random} from './random.js'

/** The link is bad, but can carry the work. So this lasts until everything has arrived. */
export type Hindrance =
  | {readonly kind: 'slow'; readonly way: 'up' | 'down' | 'both'; readonly kbitPerSecond: number}
  | {readonly kind: 'limits bodies'; readonly bytes: number; readonly lacksCors: boolean}
  | {readonly kind: 'cuts idle connections'; readonly afterMs: number}
  /** It applies only to the clients that can poll. */
  | {readonly kind: 'buffers'; readonly held: Held}
  /** The client has two addresses, and the one that it has last used passes no more bytes. */
  | {readonly kind: 'address is silent'}

/** Rejects each request that has {@link BLOCKED_WORD} in its URL or body, until the end of the run. */
export interface Firewall {
  readonly kind: 'firewall'
  readonly answer: Answer
}

/** It has only letters, which no client encodes in a URL. */
export const BLOCKED_WORD = 'malware'

export type LinkOutage =
  | {readonly kind: 'answers'; readonly answer: Answer; readonly cutsRequests: boolean}
  | {readonly kind: 'holds responses'; readonly onlyStreams: boolean; readonly losesThem: boolean}
  /** A NAT that forgets its connections never passes their bytes again. */
  | {readonly kind: 'silent'; readonly forgets: boolean}

export type TokenOutage =
  | {readonly kind: 'token route answers'; readonly answer: Answer}
  | {readonly kind: 'token route hangs' | 'token route throws'}
  | {readonly kind: 'token is expired' | 'token is wrongly signed' | 'token is wrapped in JSON'}

/** Nothing has to get through while this lasts. */
export type Outage = (LinkOutage | TokenOutage) & {readonly atMs: number; readonly forMs: number}

export type Fault = Hindrance | Firewall | Outage

/** Outages and calls begin within this time, and outages end in it. */
export const STORM_MS = 25_000

const during = (random: Random): {atMs: number; forMs: number} => {
  const forMs = random.between(1, 20) * 1_000
  return {atMs: random.between(1_000, STORM_MS - forMs), forMs}
}

const DRAWS: readonly ((random: Random) => Fault)[] = [
  (random) => ({
    kind: 'answers',
    answer: {...drawAnswer(random), lacksCors: random.oneIn(3)},
    cutsRequests: !random.oneIn(4),
    ...during(random),
  }),
  (random) => ({kind: 'token route answers', answer: drawAnswer(random), ...during(random)}),
  (random) => ({
    kind: 'slow',
    way: random.pick(['up', 'down', 'both']),
    kbitPerSecond: random.pick([64, 64, 128, 400]),
  }),
  (random) => ({kind: 'silent', forgets: random.oneIn(2), ...during(random)}),
  (random) => ({kind: 'answers', answer: drawRedirect(random), cutsRequests: true, ...during(random)}),
  (random) => ({kind: 'token route answers', answer: drawRedirect(random), ...during(random)}),
  (random) => ({kind: 'limits bodies', bytes: random.pick([4_096, 16_384, 65_536]), lacksCors: random.oneIn(2)}),
  (random) => ({kind: 'holds responses', onlyStreams: random.oneIn(2), losesThem: random.oneIn(2), ...during(random)}),
  (random) => ({kind: random.pick(['token route hangs', 'token route throws']), ...during(random)}),
  (random) => ({kind: 'cuts idle connections', afterMs: random.pick([3_000, 3_000, 5_000, 12_000])}),
  (random) => ({
    kind: random.pick(['token is expired', 'token is wrongly signed', 'token is wrapped in JSON']),
    ...during(random),
  }),
  (random) => ({kind: 'firewall', answer: drawRejection(random, false)}),
  (random) => ({kind: 'firewall', answer: drawRejection(random, true)}),
  () => ({kind: 'address is silent'}),
  (random) => ({kind: 'buffers', held: random.pick(ALL_HELD)}),
]

/** The first three draws have the most variety, and come three times as often. */
const WEIGHTED = [...DRAWS, ...DRAWS.slice(0, 3), ...DRAWS.slice(0, 3)]

/** So many worlds in a row have had each draw as their first. */
export const WORLDS_OF_ALL_KINDS = WEIGHTED.length

/** One to four faults. The number of the world chooses the first. */
export function drawFaults(random: Random, world: number): Fault[] {
  const draws = [
    WEIGHTED[world % WEIGHTED.length] ?? random.pick(DRAWS),
    ...random.some(0, 3, () => random.pick(WEIGHTED)),
  ]
  const faults = draws.map((draw) => draw(random))
  // A link has one speed, one firewall, and one of each limit.
  return faults.filter((fault) => isOutage(fault) || fault === faults.find(({kind}) => kind === fault.kind))
}

export const isOutage = (fault: Fault): fault is Outage => 'atMs' in fault

export const isFirewall = (fault: Fault): fault is Firewall => fault.kind === 'firewall'

export const isOfToken = ({kind}: Fault): boolean => kind.startsWith('token')

/** The faults that are in effect now. */
export class Faults {
  readonly #active = new Set<Fault>()
  readonly #listeners: ((fault: Fault, hasBegun: boolean) => void)[] = []

  find<Kind extends Fault['kind']>(kind: Kind): (Fault & {kind: Kind}) | undefined {
    return [...this.#active].find((fault) => fault.kind === kind) as (Fault & {kind: Kind}) | undefined
  }

  listen(listener: (fault: Fault, hasBegun: boolean) => void): void {
    this.#listeners.push(listener)
  }

  begin(fault: Fault): void {
    this.#active.add(fault)
    for (const listener of this.#listeners) listener(fault, true)
  }

  end(fault: Fault): void {
    this.#active.delete(fault)
    for (const listener of this.#listeners) listener(fault, false)
  }
}
