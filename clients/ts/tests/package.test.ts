import {execFileSync} from 'node:child_process'
import {mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import {stripVTControlCharacters} from 'node:util'

import {build} from 'esbuild'
import {gzip} from 'pako'
import {describe, expect, onTestFinished, test} from 'vitest'

import {createClient} from '../src/index.js'
import {Chromium, noBrowser} from './support/chromium.js'
import {startNode, until} from './support/cluster.js'
import {folderWith} from './support/folder.js'

const root = new URL('..', import.meta.url).pathname
const {name} = JSON.parse(readFileSync(`${root}/package.json`, 'utf8')) as {name: string}

/**
 * Limits against accidents, such as a backend's code in a page's bundle: the compressed size of the client, and of its
 * other entry points on top. Each is about a tenth above the real size. If a feature needs more, raise the limit.
 */
const CORE_BYTES_MAX = 30_400
const SHARED_BYTES_MAX = 3_700
const REACT_BYTES_MAX = 2_350
/** With `useRows` and `useSubscription`, which only their users download. */
const ALL_HOOKS_BYTES_MAX = 4_500

/** The code examples of the README. */
const snippets = [...readFileSync(`${root}/README.md`, 'utf8').matchAll(/```(tsx?)\n([^]*?)```/g)].map(
  ([, language = '', text = '']) => ({language, text}),
)

/** Bytes that a page downloads for this program. Not by `node:zlib`, whose output differs between builds of Node.js. */
async function size(program: string): Promise<number> {
  const options = {
    bundle: true,
    minify: true,
    format: 'esm',
    target: 'es2022',
    write: false,
    legalComments: 'none',
  } as const
  const stdin = {contents: program, resolveDir: root}
  const {outputFiles} = await build({...options, stdin, external: ['react']})
  return gzip(outputFiles[0]?.contents ?? '', {level: 9}).length
}

describe('the package', () => {
  test('is small', async ({annotate}) => {
    const core = await size(`export {createClient} from './dist/index.js'`)
    const all = await size(`export * from './dist/index.js'`)
    const both = `export {createClient} from './dist/index.js'; export`
    const shared = (await size(`${both} {createSharedClient} from './dist/shared/index.js'`)) - core
    const hooks = 'ReplProvider, useClient, useConnection, useNow, usePresence, useTopic, useTopics'
    const react = (await size(`${both} {${hooks}} from './dist/react/index.js'`)) - core
    const allHooks = (await size(`${both} * from './dist/react/index.js'`)) - core
    await annotate(JSON.stringify({core, all, shared, react, allHooks}))
    expect(core).toBeLessThanOrEqual(CORE_BYTES_MAX)
    expect(shared).toBeLessThanOrEqual(SHARED_BYTES_MAX)
    expect(react).toBeLessThanOrEqual(REACT_BYTES_MAX)
    expect(allHooks).toBeLessThanOrEqual(ALL_HOOKS_BYTES_MAX)
  })

  test.for([
    ['a page', 'browser', [], ['/topics/a', '/topics/b']],
    ["a page's worker", 'browser', ['worker'], ['/topics/a', '/topics/b']],
    ['Node.js', 'node', [], ['/publishes']],
    ['Cloudflare Workers', 'browser', ['workerd', 'worker', 'browser'], ['/publishes']],
    ["Vercel's Edge Runtime", 'browser', ['edge-light'], ['/publishes']],
  ] as const)('combines requests only in a backend: a bundle for %s', async ([, platform, conditions, expected]) => {
    const stdin = {contents: `export {createClient} from '${name}'`, resolveDir: root}
    const options = {bundle: true, format: 'esm', write: false} as const
    const {outputFiles} = await build({...options, stdin, platform, conditions: [...conditions]})
    const file = join(folderWith({'bundle.mjs': outputFiles[0]?.text ?? ''}), 'bundle.mjs')
    const bundled = (await import(file)) as {createClient: typeof createClient}

    const posts = new Set<string>()
    const client = bundled.createClient({
      url: (await startNode('--auto-create')).url,
      fetch(url, init) {
        if (init?.method === 'POST') posts.add(new URL(`${url}`).pathname)
        return fetch(url, init)
      },
    })
    onTestFinished(() => client.close())

    const acknowledgements = await Promise.all(['a', 'b', 'a', 'b'].map((topic) => client.publish(topic, topic)))
    expect(acknowledgements.map(({seq}) => seq)).toEqual([1, 1, 2, 2])
    expect([...posts].sort()).toEqual(expected)
  })

  test('installs and works in a fresh project, and has correct types', async () => {
    const dir = mkdtempSync(join(tmpdir(), 'repl-package-'))
    onTestFinished(() => rmSync(dir, {recursive: true}))
    const run = (program: string, ...args: string[]): string =>
      execFileSync(program, args, {cwd: dir, encoding: 'utf8'})
    const tarball = execFileSync('npm', ['pack', '--silent', '--ignore-scripts', '--pack-destination', dir], {
      cwd: root,
      encoding: 'utf8',
    }).trim()
    const bin = join(root, 'node_modules/.bin')
    // It suggests `imports` in place of `browser`, which a page can't resolve without a bundler.
    const remarks = stripVTControlCharacters(run(join(bin, 'publint'), 'run', '--strict', join(dir, tarball)))
    expect(remarks.match(/^\d+\. \S+/gm)).toEqual(['1. pkg.browser'])
    run(join(bin, 'attw'), join(dir, tarball), '--ignore-rules', 'cjs-resolves-to-esm', '--no-emoji')

    writeFileSync(join(dir, 'package.json'), JSON.stringify({type: 'module'}))
    run('npm', 'install', '--silent', '--offline', '--no-audit', '--no-fund', join(dir, tarball))
    const {url} = await startNode('--auto-create')
    const program = `
      import {createClient, type Message} from '${name}'
      import '${name}/shared'
      const client = createClient<{news: {text: string}}>({url: '${url}'})
      const arrived = new Promise<Message<{text: string}>>((resolve) => {
        client.subscribe('news', resolve).ready.then(() => client.publish('news', {text: 'hello'}))
      })
      console.log((await arrived).value.text)
      client.close()`
    writeFileSync(join(dir, 'main.ts'), program)
    const options = [
      '--strict',
      '--exactOptionalPropertyTypes',
      '--module',
      'NodeNext',
      '--target',
      'ES2022',
      '--lib',
      'ES2022,DOM',
    ]
    run(join(bin, 'tsc'), ...options, 'main.ts')
    expect(run('node', 'main.js')).toBe('hello\n')
  })

  test('uses no globals when it is imported', async () => {
    const {outputFiles} = await build({
      stdin: {contents: `export * from './dist/index.js'; export * from './dist/shared/index.js'`, resolveDir: root},
      bundle: true,
      format: 'iife',
      globalName: 'client',
      write: false,
      logLevel: 'silent',
    })
    // No globals of browsers or servers, only the language.
    const check = `const {Script, createContext} = require('node:vm')
      const context = createContext({}, {codeGeneration: {strings: false, wasm: false}})
      new Script(require('node:fs').readFileSync(0, 'utf8') + ';this.names = Object.keys(client)').runInContext(context)
      console.log(context.names.includes('createClient'))`
    expect(execFileSync('node', ['-e', check], {input: outputFiles[0]?.text ?? '', encoding: 'utf8'})).toBe('true\n')
  })
})

describe('the README', () => {
  test('has examples that compile', () => {
    const dir = mkdtempSync(join(root, 'node_modules/.readme-'))
    onTestFinished(() => rmSync(dir, {recursive: true}))
    expect(snippets.length).toBeGreaterThan(5)
    snippets.forEach(({language, text}, n) =>
      writeFileSync(join(dir, `snippet${n}.${language}`), `${text}\nexport {}\n`),
    )
    const paths = Object.fromEntries(
      ['', '/shared', '/react'].map((path) => [name + path, [`${root}/dist${path}/index.d.ts`]]),
    )
    const compilerOptions = {
      strict: true,
      module: 'esnext',
      moduleResolution: 'bundler',
      target: 'es2022',
      lib: ['es2022', 'dom', 'dom.iterable'],
      jsx: 'react-jsx',
      noEmit: true,
      skipLibCheck: true,
      paths,
    }
    writeFileSync(join(dir, 'tsconfig.json'), JSON.stringify({compilerOptions, include: ['*']}))
    execFileSync(join(root, 'node_modules/.bin/tsc'), ['-p', dir], {stdio: 'inherit'})
  })

  test('has examples that run', async () => {
    const {url} = await startNode('--auto-create')
    const runnable = snippets.filter(({language, text}) => language === 'ts' && !text.includes('React'))
    for (const {text} of runnable) {
      const contents = `${text.replaceAll('http://127.0.0.1:7375', url)}\n`
      const alias = {[`${name}/shared`]: `${root}/dist/shared/index.js`, [name]: `${root}/dist/index.js`}
      const options = {bundle: true, format: 'esm', write: false, platform: 'node', logLevel: 'silent'} as const
      const {outputFiles} = await build({...options, stdin: {contents, loader: 'ts', resolveDir: root}, alias})
      const file = join(mkdtempSync(join(tmpdir(), 'repl-readme-')), 'snippet.mjs')
      // Ends by itself, or after a second for pending work.
      writeFileSync(file, `${outputFiles[0]?.text}\nsetTimeout(() => process.exit(), 1_000)\n`)
      execFileSync('node', [file], {stdio: ['ignore', 'ignore', 'inherit'], timeout: 120_000})
      rmSync(join(file, '..'), {recursive: true})
    }
  })
  test.skipIf(noBrowser)('has components that run', async () => {
    const {url} = await startNode('--auto-create')
    const files: Record<string, string> = {}
    const components = snippets.filter(({language}) => language === 'tsx')
    for (const [n, {text}] of components.entries()) {
      const render = `import {createRoot} from 'react-dom/client'\ncreateRoot(document.body).render(<App />)`
      const contents = `${text.replaceAll('http://127.0.0.1:7375', url)}\n${render}`
      const alias = {[`${name}/react`]: `${root}/dist/react/index.js`, [name]: `${root}/dist/index.js`}
      const options = {bundle: true, format: 'esm', write: false, jsx: 'automatic', alias} as const
      const {outputFiles} = await build({...options, stdin: {contents, loader: 'tsx', resolveDir: root}})
      files[`/${n}.js`] = outputFiles[0]?.text ?? ''
      files[`/${n}`] = `<!doctype html><body></body><script type="module" src="/${n}.js"></script>`
    }
    const chromium = await Chromium.start(files)
    const orders = await chromium.open('/0')
    await orders.getByText('Order 7 is paid.').waitFor()
    const client = createClient({url})
    onTestFinished(() => client.close())
    // The list may show its rows before it has subscribed, and the example's database never changes.
    await until('the change', async () => {
      await client.publish('orders', {id: 7, state: 'sent'})
      return orders.getByText('Order 7 is sent.').isVisible()
    })
  })
})
