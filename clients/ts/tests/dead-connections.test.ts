import {spawn} from 'node:child_process'
import {readFileSync} from 'node:fs'
import {join} from 'node:path'
import {createInterface} from 'node:readline'

import {expect, onTestFinished, test} from 'vitest'

import {startTlsNode, writeCertificate} from '../../../tests/browser/support/tls.js'
import {systemClock} from '../src/basics/clock.js'
import {createClient} from '../src/index.js'
import {bundle} from './support/bundle.js'
import {currentTest, until} from './support/cluster.js'
import {folderWith} from './support/folder.js'
import {startForgetfulLink} from './support/link.js'
import {commandOf, trusting} from './support/runtimes.js'

/** A case that all clients share. See tests/retries/README.md. */
interface Case {
  name: string
  silent: 'node' | 'connections'
  calls: number
  valueBytes?: number
  timeoutMs: number
  deadlineMs?: number
  cancelMs?: number
  dividesDeadline?: boolean
  expect: 'success' | 'recovery'
}

const cases: Case[] = JSON.parse(readFileSync(new URL('../../../tests/retries/silences.json', import.meta.url), 'utf8'))

/** How many rounds of calls must succeed in a row. */
const SUCCESSES_FOR_RECOVERY = 20

const RECOVERED = {hasTimedOut: true, failuresAfterTimeout: 0}

/** The variants that wait for a message. A node serves at most one of them, or it could get that of another too early. */
const READERS = ['stream', 'resumingFetch', 'denoClient']

test.for(cases.filter((each) => !each.dividesDeadline))('$name', async (given) => {
  const node = await startTlsNode(currentTest(), writeCertificate(currentTest()), '--auto-create')
  const [link, other] = [await startForgetfulLink(node.url), await startForgetfulLink(node.url)]
  const client = createClient({
    url: given.silent === 'node' ? [link.url, other.url] : link.url,
    answerMs: given.timeoutMs,
    // The client then prefers its first address.
    clock: {...systemClock, random: () => 0},
  })
  onTestFinished(() => client.close())
  const publishRound = () => {
    const signal = AbortSignal.timeout(given.deadlineMs ?? given.cancelMs ?? 0)
    const value = 'x'.repeat(given.valueBytes ?? 0)
    return Promise.all(Array.from({length: given.calls}, (_, n) => client.publish(`user:${n}`, value, {signal})))
  }

  await client.publish('before', 1)
  // The first success starts the discovery of nodes. This outlasts that request, whose timeout would reveal the silence.
  await client.publish('before', 2)
  if (given.silent === 'node') link.freeze()
  else link.forget()

  if (given.expect === 'success') {
    expect(await publishRound()).toHaveLength(given.calls)
    return
  }

  let successes = 0
  await until('the calls succeed', async () => {
    successes = await publishRound().then(
      () => successes + 1,
      () => 0,
    )
    return successes === SUCCESSES_FOR_RECOVERY
  })
})

test.for(['Node.js', 'Deno', 'Bun'] as const)(
  'in %s, publishes and streams try no further dead connection after a timeout',
  async (runtime, {skip}) => {
    const recover = await prepare(commandOf(runtime, {skip}))
    expect(await Promise.all([recover('publish'), recover('stream')])).toMatchObject([RECOVERED, RECOVERED])
  },
)

test.for(['Node.js', 'Deno', 'Bun'] as const)(
  'in %s, resumingFetch and createRuns try no further dead connection after a timeout',
  async (runtime, {skip}) => {
    const recover = await prepare(commandOf(runtime, {skip}))
    const reports = await Promise.all([recover('resumingFetch'), recover('createRuns')])
    expect(reports).toMatchObject([RECOVERED, RECOVERED])
  },
)

test("in Node.js, the application's `fetch`, dispatchers and own requests are left as they are", async ({skip}) => {
  const recover = await prepare(commandOf('Node.js', {skip}))
  const [wrapper, dispatcher] = await Promise.all([recover('wrapper'), recover('dispatcher')])
  expect(wrapper).toMatchObject({...RECOVERED, ownProtocol: 'h2', hasSameDispatcher: true})
  // Four publishes before the silence, one that times out, and four after it.
  expect(dispatcher.ownRequests).toBeGreaterThanOrEqual(9)
})

test("in Deno, resumingFetch reconnects with the application's own `client`", async ({skip}) => {
  const recover = await prepare(commandOf('Deno', {skip}))
  expect(await recover('denoClient')).toMatchObject({hasTimedOut: true, ownRequests: 1})
})

/** Starts a node with TLS. The returned function runs a backend whose connections die, and returns its report. */
async function prepare([program, args]: [string, string[]]) {
  const certificate = writeCertificate(currentTest())
  const {url} = await startTlsNode(currentTest(), certificate, '--auto-create', '--keep-alive', '1s')
  await createClient({url}).publish('news', 'first')
  const file = join(folderWith({'main.mjs': await bundle('tests/portable/silence-main.ts')}), 'main.mjs')
  const env = {...trusting(certificate.cert), OTHER_URL: url}

  return async (variant: string) => {
    const link = await startForgetfulLink(url)
    const child = spawn(program, [...args, file, link.url, variant], {env, stdio: ['pipe', 'pipe', 'inherit']})
    onTestFinished(() => void child.kill())
    const lines: string[] = []
    createInterface(child.stdout).on('line', (line) => lines.push(line))
    await until('the backend is ready', () => lines.length > 0)

    link.forget()
    if (READERS.includes(variant)) await createClient({url}).publish('news', 'missed')
    child.stdin.write('\n')
    await until('the backend has recovered', () => lines.length > 1)
    return JSON.parse(lines[1] as string)
  }
}
