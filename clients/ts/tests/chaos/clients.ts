import {execFileSync, spawn} from 'node:child_process'
import {readdirSync} from 'node:fs'
import {join} from 'node:path'
import {createInterface} from 'node:readline'

import type {Plugin} from 'esbuild'

import {bundle} from '../support/bundle.js'
import {Chromium} from '../support/chromium.js'
import {folderWith} from '../support/folder.js'
import {startCli} from './actor-cli.js'
import type {Application} from './application.js'
import type {Call, Command, Report} from './protocol.js'
import type {Scope} from './scope.js'

/** Starts an actor, and returns the function that takes its commands. */
type Start = (scope: Scope, report: (what: Report) => void, application: Application) => Promise<Act> | Act

type Act = (command: Command) => unknown

export interface ClientKind {
  readonly name: string
  /** The calls that it doesn't have. */
  readonly lacks?: readonly Call['kind'][]
  readonly isBrowser?: boolean
  readonly canPoll?: boolean
  /** Whether a call publishes nothing after a value that has failed. */
  readonly stopsOnFailure?: boolean
  /** Whether the values of a call are published concurrently, and so have no order. */
  readonly isUnordered?: boolean
  readonly start: Start
}

const pathOf = (relative: string): string => new URL(relative, import.meta.url).pathname

/** The clients of this checkout, or the tarball and the wheel in the folder of a release, which has no Go. */
export async function prepareClients(release: string | undefined): Promise<ClientKind[]> {
  const plugins = release ? [importFrom(find(release, '.tgz'))] : []
  const PYTHONPATH = release ? find(release, '.whl') : pathOf('../../../python/src')
  const files = {
    '/page': '<!doctype html><link rel="icon" href="data:,"><script type="module" src="/page.js"></script>',
    '/page.js': await bundle('tests/chaos/actor-page.ts', plugins),
    '/worker.js': await bundle('src/shared/worker.ts', plugins),
  }
  const script = join(folderWith({'actor.mjs': await bundle('tests/chaos/actor-node.ts', plugins)}), 'actor.mjs')
  const python = (mode: string): Start =>
    inProcess(process.env['CLIENT_PYTHON'] ?? 'python3', [pathOf('actor.py'), mode], {PYTHONPATH})
  return [
    {name: 'page', isBrowser: true, canPoll: true, start: inTabs(files, ['/page'])},
    {name: 'tabs', isBrowser: true, canPoll: true, start: inTabs(files, ['/page#shared', '/page#shared'])},
    {name: 'node', canPoll: true, start: inProcess(process.execPath, [script])},
    {name: 'blocking', lacks: ['rows'], start: python('blocking')},
    {name: 'async', lacks: ['rows'], start: python('async')},
    {
      name: 'cli',
      lacks: ['rows', 'presence'],
      stopsOnFailure: true,
      start: (scope, report, application) => startCli(scope, application.sign({seconds: 3_600}), report),
    },
    ...(release ? [] : [buildGo()]),
  ]
}

function buildGo(): ClientKind {
  const program = join(folderWith(), 'actor')
  // With the race detector, as in the client's own tests, so that Go compiles its library once for both.
  execFileSync('go', ['build', '-race', '-o', program, pathOf('actor.go')], {cwd: pathOf('../../../go')})
  const start = inProcess(program, [], {GORACE: 'halt_on_error=1'})
  return {name: 'go', lacks: ['history', 'pipe', 'rows', 'presence'], isUnordered: true, start}
}

function find(folder: string, extension: string): string {
  const name = readdirSync(folder).find((name) => name.endsWith(extension))
  if (!name) throw new Error(`${folder} has no ${extension} file`)
  return join(folder, name)
}

/** Bundles the files of a tarball in place of those of `src`. */
function importFrom(tarball: string): Plugin {
  const folder = folderWith()
  execFileSync('tar', ['-xzf', tarball, '-C', folder])
  const filter = /\/src\/(.*)\.[jt]s$/
  return {
    name: 'release',
    setup: (build) =>
      build.onResolve({filter}, ({path}) => ({
        path: `${folder}/package/dist/${path.split('/src/').at(-1)?.slice(0, -3)}.js`,
      })),
  }
}

const parse = (line: string): Report => (line.startsWith('{"') ? JSON.parse(line) : {text: line})

function inProcess(program: string, args: readonly string[], env = {}): Start {
  return (scope, report) => {
    const child = spawn(program, args, {env})
    scope.defer(() => child.removeAllListeners('close').kill('SIGKILL'))
    child.on('close', (code) => report({crash: `the process has ended with ${code}`}))
    child.stdin.on('error', () => {})
    createInterface(child.stdout).on('line', (line) => report(parse(line)))
    createInterface(child.stderr).on('line', (text) => report({text}))
    return (command) => child.stdin.write(`${JSON.stringify(command)}\n`)
  }
}

/** The tabs take turns with subscriptions. The first does all else. */
function inTabs(files: Record<string, string>, paths: readonly string[]): Start {
  return async (scope, report) => {
    const chromium = await Chromium.start(files)
    scope.defer(() => chromium.close())
    const tabs = await Promise.all(paths.map((path) => chromium.open(path)))
    for (const tab of tabs) {
      tab.on('console', (message) => report(parse(message.text())))
      tab.on('pageerror', (error) => report({crash: `${error.stack ?? error}`}))
    }
    return async (command) => {
      const call = typeof command === 'object' && 'call' in command ? command.call : undefined
      const turn = call?.kind === 'subscribe' ? call.id % tabs.length : 0
      for (const tab of call ? tabs.slice(turn, turn + 1) : tabs) await tab.evaluate(`act(${JSON.stringify(command)})`)
    }
  }
}
