import {execFileSync, spawn, type ChildProcess} from 'node:child_process'
import {once} from 'node:events'
import {mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync} from 'node:fs'
import {createRequire} from 'node:module'
import {dirname, join} from 'node:path'
import {compileFunction} from 'node:vm'

import {createTRPCUntypedClient, httpSubscriptionLink} from '@trpc/client'
import {transformSync} from 'esbuild'
import {EventSource} from 'eventsource'
import {expect, onTestFinished, test} from 'vitest'

import {runProxy, skipWithout} from '../../../tests/browser/support/proxy.js'
import {writeCertificate} from '../../../tests/browser/support/tls.js'
import {createClient, createTopic, publishAll} from '../src/index.js'
import {signToken} from '../src/server/index.js'
import {startBroker} from '../src/testing/index.js'
import {
  currentTest,
  freePorts,
  leaderOf,
  REPL_BINARY,
  startNodes,
  until,
  WAIT_TIMEOUT_MS as timeout,
  type Broker,
} from './support/cluster.js'
import {folderWith} from './support/folder.js'
import {commandOf, trusting} from './support/runtimes.js'

const root = new URL('..', import.meta.url).pathname

/** The blocks of docs/server.md and docs/testing.md. */
const FILES = ['repl', 'calls', 'router', 'test']

const SERVER = `
  import {createHTTPServer} from '@trpc/server/adapters/standalone'
  import {router} from './router.js'
  const server = createHTTPServer({router, createContext: ({info}) => info.connectionParams})
  server.listen({host: '127.0.0.1', port: process.env.PORT, backlog: 2_000}, () => console.log('listening'))`

/** A user comes back after more messages than their topic keeps. */
const LATE_USER = `
  import {repl} from './repl.js'
  import {router} from './router.js'
  const [{id}] = await Promise.all(Array.from({length: 102}, () => repl.publish('user:bob', 'news')))
  const events = await router.createCaller({user: 'bob'}).notifications({lastEventId: id})
  await events.next()
  console.log(await events.next().catch(({code}) => code))`

/** A project with each block, as written and as JavaScript. */
function createProject(): string {
  const pages = ['server', 'testing'].map((page) => readFileSync(`${root}/../../docs/${page}.md`, 'utf8')).join('')
  const blocks = pages.match(/(?<=```ts\n)[^]*?(?=```)/g) ?? []
  expect(blocks).toHaveLength(FILES.length)
  const files = blocks.flatMap((block, n) => [
    [`${FILES[n]}.ts`, block],
    // On a busy machine, a thousand TLS handshakes at once take longer than the default timeout.
    [
      `${FILES[n]}.js`,
      transformSync(block.replace('streamPerSubscription', 'answerMs: 60_000, $&'), {loader: 'ts'}).code,
    ],
  ])
  const project = folderWith({
    ...Object.fromEntries(files),
    'server.js': SERVER,
    'late.js': LATE_USER,
    'package.json': '{"type": "module", "dependencies": {"@repl-broker/client": "*", "@trpc/server": "*", "zod": "*"}}',
  })
  mkdirSync(join(project, 'node_modules/@repl-broker'), {recursive: true})
  symlinkSync(root, join(project, 'node_modules/@repl-broker/client'))
  for (const name of ['@trpc', '@types', 'zod'])
    symlinkSync(join(root, 'node_modules', name), join(project, 'node_modules', name))
  return project
}

test('the examples compile and run', async () => {
  const cwd = createProject()
  const flags = '--strict --noEmit --skipLibCheck --module nodenext --types node'.split(' ')
  execFileSync(join(root, 'node_modules/.bin/tsc'), [...flags, ...FILES.map((file) => `${file}.ts`)], {
    cwd,
    stdio: 'inherit',
  })
  await using broker = await startBroker({program: REPL_BINARY})
  const env = {
    PATH: `${dirname(REPL_BINARY)}:${process.env['PATH']}`,
    REPL_URL: broker.url,
    REPL_TOKEN_SECRET: broker.secret,
  }
  const run = (file: string): string => execFileSync(process.execPath, [file], {cwd, env, encoding: 'utf8', timeout})
  expect(run('calls.js')).toBe('[] false\n')
  expect(run('late.js')).toBe('CONFLICT\n')
  expect(run('test.js')).toContain('pass 1')

  // The process also exits if the test ends while its publish is being retried.
  const example = readFileSync(join(cwd, 'test.js'), 'utf8')
  const unfinished = example.replace(/backend\.publish.*?\}\);/s, 'await stop(); $& return;')
  expect(unfinished).not.toBe(example)
  writeFileSync(join(cwd, 'unfinished.js'), unfinished)
  expect(run('unfinished.js')).toContain('pass 1')
})

test('the transformer for Jest turns every module into a valid script', () => {
  const page = readFileSync(`${root}/../../docs/testing.md`, 'utf8')
  const [block = ''] = /\/\/ transform-repl\.cjs[^`]*/.exec(page) ?? []
  const transformer = {} as {process(source: string): {code: string}}
  compileFunction(block, ['exports', 'require'])(transformer, createRequire(import.meta.url))

  const files = readdirSync(join(root, 'dist'), {recursive: true, encoding: 'utf8'})
  for (const file of files.filter((name) => name.endsWith('.js'))) {
    const {code} = transformer.process(readFileSync(join(root, 'dist', file), 'utf8'))
    expect(() => compileFunction(code), file).not.toThrow()
  }
})

const HOSTS = [
  ['Node.js', 'directly'],
  ['Deno', 'behind nginx'],
  ['Bun', 'behind nginx'],
] as const

test.for(HOSTS)(
  '1,000 users of tRPC in %s, %s, get every message once, while one does not read, and the leader and the server die',
  {timeout: 600_000},
  async ([runtime, way], {skip}) => {
    const command = commandOf(runtime, {skip})
    const noNginx = way !== 'directly' && skipWithout('nginx')
    skip(Boolean(noNginx), `${noNginx}`)
    const secret = 's'.repeat(32)
    const secretFile = join(folderWith({secret}), 'secret')
    // With an anonymous right, the helpers may ask who leads.
    const nodes = await startNodes('--auto-create', '--token-secret-file', secretFile, '--anonymous-subscribe', 'news')
    const leader = await until('a leader', () => leaderOf(nodes))
    const url = nodes.find((node) => node !== leader)?.url ?? ''
    const backend = createClient({url, token: await signToken(secret, {service: true, publish: '**', manage: '**'})})
    const [project, port] = [createProject(), await freePorts()]
    const proxy = way === 'directly' ? {} : await startNginx(nodes)
    const env = {REPL_TOKEN_SECRET: secret, PORT: `${port}`, BUN_CONFIG_MAX_HTTP_REQUESTS: '10000', ...proxy}
    // The first server is given the leader, so that it has streams there.
    const server = await startServer(command, project, {REPL_URL: leader.url, ...env})

    const slow = connectUser(port, 'slow')
    const quiet = connectUser(port, 'quiet')
    const users = [slow, quiet]
    while (users.length < 1_000) {
      users.push(connectUser(port, `${users.length}`))
      // In waves, since on a busy machine a thousand requests at once time out. They all come back at once.
      if (users.length % 50 === 0) await until('a wave of users', () => users.every(({hasCursor}) => hasCursor))
    }
    const others = users.slice(2)
    const publish = async (recipients: readonly User[], value: string): Promise<void> => {
      const stored = await publishAll(
        backend,
        recipients.map(({topic}) => ({topic, value})),
      )
      stored.forEach(({id}, n) => recipients[n]?.sent.push(id))
    }

    const resume = slow.pause()
    await createTopic(backend, slow.topic, {maxMessages: 10_000})
    // More than the buffers of loopback and the queue of the loop hold.
    for (let n = 0; n < 4; n++) await publish(Array(1_000).fill(slow), 'x'.repeat(3_000))
    await publish(others, 'beside the slow user')
    await caughtUp(others)

    await Promise.all([publish(others, 'while the leader dies'), leader.kill()])
    await caughtUp(others)

    await publish(others, 'while the server dies')
    server.kill('SIGKILL')
    await once(server, 'exit')
    await publish(users, 'without a server')
    await startServer(command, project, {REPL_URL: url, ...env})
    await caughtUp([quiet, ...others])

    expect(slow.received).toEqual([])
    resume()
    await publish(users, 'the last')
    await caughtUp(users)
    for (const {topic, sent, received} of users) expect(received, topic).toEqual(sent)
  },
)

async function caughtUp(users: readonly User[]): Promise<void> {
  for (const {topic, sent, received} of users) await until(`all of ${topic}`, () => received.at(-1) === sent.at(-1))
}

/** Starts nginx with TLS, HTTP/2 and its default of 128 requests on a connection. Returns a server's variables for it. */
async function startNginx(nodes: readonly Broker[]): Promise<Record<string, string>> {
  const [{key, cert}, port] = [writeCertificate(currentTest()), await freePorts()]
  const url = `https://127.0.0.1:${port}`
  const configuration = `daemon off; pid pid; error_log stderr crit; worker_rlimit_nofile 8192;
    events { worker_connections 8192; }
    http {
      access_log off;
      upstream nodes { ${nodes.map(({port}) => `server 127.0.0.1:${port};`).join(' ')} }
      server {
        listen 127.0.0.1:${port} ssl http2 backlog=2048;
        ssl_certificate ${cert};
        ssl_certificate_key ${key};
        location / { proxy_pass http://nodes; proxy_http_version 1.1; proxy_set_header Host localhost; }
      }
    }`
  await runProxy(currentTest(), 'nginx', configuration, async () => (await fetch(`${url}/livez`)).ok)
  return {REPL_URL: url, ...trusting(cert)}
}

async function startServer(
  [program, args]: [string, string[]],
  cwd: string,
  env: Record<string, string>,
): Promise<ChildProcess> {
  const server = spawn(program, [...args, 'server.js'], {cwd, env, stdio: ['ignore', 'pipe', 'inherit']})
  onTestFinished(() => void server.kill('SIGKILL'))
  await once(server.stdout, 'data')
  return server
}

/** A page with the client of tRPC, and the ids of its messages. */
interface User {
  readonly topic: string
  readonly sent: string[]
  readonly received: string[]
  hasCursor: boolean
  /** Stops reading from its connection, until the returned function is called. */
  pause(): () => void
}

function connectUser(port: number, name: string): User {
  let paused: Promise<void> | undefined
  const user: User = {
    topic: `user:${name}`,
    sent: [],
    received: [],
    hasCursor: false,
    pause() {
      let resume!: () => void
      paused = new Promise((resolve) => (resume = resolve))
      return resume
    },
  }
  const pausableFetch = async (url: string | URL, init: RequestInit): Promise<Response> => {
    const response = await fetch(url, init)
    const gate = new TransformStream({
      async transform(chunk, output) {
        await paused
        output.enqueue(chunk)
      },
    })
    return new Response(response.body?.pipeThrough(gate), response)
  }
  const link = httpSubscriptionLink({
    url: `http://127.0.0.1:${port}`,
    connectionParams: {user: name},
    EventSource,
    eventSourceOptions: {fetch: pausableFetch},
  })
  const subscription = createTRPCUntypedClient({links: [link]}).subscription('notifications', undefined, {
    onData(event) {
      const {id, data} = event as {id: string; data: unknown}
      if (data === null) user.hasCursor = true
      else user.received.push(id)
    },
  })
  onTestFinished(() => subscription.unsubscribe())
  return user
}
