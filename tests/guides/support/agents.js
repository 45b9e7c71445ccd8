// Installs and runs the guide's servers and pages for four agent frameworks, with the agents of projects/agents.
import assert from 'node:assert/strict'
import {mkdirSync, readFileSync, writeFileSync} from 'node:fs'
import {connect} from 'node:net'
import {join} from 'node:path'

import {freePorts, startCluster} from '../../browser/support/broker.js'
import {Document} from '../../browser/support/document.js'
import {until} from '../../browser/support/until.js'
import {Model} from './model.js'
import {LINK_CLIENT, PYTHON_CLIENT} from './packages.js'
import {Workspace} from './workspace.js'

const GUIDE = Document.of('docs/answers.md')
const {policy} = GUIDE.codeBlocks('Set a policy', 'sh', 'policy')
const CHAT = GUIDE.codeBlocks("The AI SDK's `useChat`", 'sh', 'install', 'server', 'page', 'serve')
const AGENTS = GUIDE.codeBlocks('Agent frameworks', 'sh', 'server', 'clients')

const PAGES = ['ai-sdk', 'tanstack', 'ag-ui', 'langgraph']

/** Starts three nodes with the guide's policy, the model, and two backends for each framework. */
export async function startAgents(t) {
  const [workspace, nodes, model] = await Promise.all([Workspace.create(t), startCluster(t), Model.start(t)])
  // On a busy machine, a writer that waits for the test must not count as dead.
  workspace.rename({7375: nodes[0].port, 7385: nodes[1].port, 7395: nodes[2].port, 'end-after 2m': 'end-after 30m'})
  const python = `PATH="${process.env.SDKS_VENV}/bin:$PATH" PYTHONPATH='${PYTHON_CLIENT}'`
  const run = (commands) => workspace.runInTerminal(`${model.exports}export REPL_SERVER=${nodes[0].url} ${python}\n${commands}`)

  const packages = `${CHAT.install}npm install @tanstack/ai @tanstack/ai-openai\n`
  const page = CHAT.page.replace(/^npx esbuild .*\n/m, '')
  // The link comes after the last installation, since npm removes what the project's manifest doesn't name.
  const files = run(`${policy}${packages}${CHAT.server}${page}${AGENTS.server}${AGENTS.clients}${LINK_CLIENT}cp -r "$PROJECTS"/agents/* .\npwd`)
  await files.waitForSuccess()
  const directory = files.output.trim().split('\n').at(-1)
  adaptFiles(directory)
  await bundlePages(directory)

  const pagePort = new URL(workspace.pageUrl).port
  const node = (file) => (port) => `sed -E 's/\\b(${pagePort}|80{3})\\b/${port}/g' ${file}.mjs >${port}.mjs\nexec node ${port}.mjs`
  const uvicorn = (port) => `exec uvicorn backend:app --port ${port} --no-access-log`
  const start = (command) => Backend.start(run, command)
  const startTwo = (command) => Promise.all([start(command), start(command)])
  const [direct, aiSdk, tanStack, fastApi] = await Promise.all([
    start(node('direct')), startTwo(node('ai-sdk-server')), startTwo(node('tanstack-server')), startTwo(uvicorn),
  ])

  const frameworks = [
    {name: 'the AI SDK', backends: aiSdk, path: '/', direct, directPath: '/pages/ai-sdk.html?direct'},
    {name: 'TanStack AI', backends: tanStack, path: '/', direct, directPath: '/pages/tanstack.html?direct'},
    {name: 'Pydantic AI', backends: fastApi, path: '/pages/ag-ui.html', direct: fastApi[1], directPath: '/pages/ag-ui.html?direct'},
    {name: 'LangGraph', backends: fastApi, path: '/pages/langgraph.html', direct: fastApi[1], directPath: '/pages/langgraph.html?direct'},
  ]
  return {frameworks, model, nodes, run}
}

/** Makes the changes that the guide leaves to its reader: the sign-in and the agent. */
function adaptFiles(directory) {
  const edit = (from, to, ...replacements) => {
    let text = readFileSync(join(directory, from), 'utf8')
    for (const [pattern, replacement] of replacements) {
      assert.match(text, pattern)
      text = text.replace(pattern, replacement)
    }
    writeFileSync(join(directory, to), text)
  }

  edit('server.py', 'server.py', [/"demo"(?= +# YOUR SIGN-IN)/, 'request.headers.get("User", "demo")'])
  edit('server.mjs', 'server.mjs', [/'demo'(?= \/\/ YOUR SIGN-IN)/, "c.req.header('User') ?? 'demo'"])
  edit('server.mjs', 'ai-sdk-server.mjs', [/from 'ai'/, "from './ai-sdk.mjs'"], [/path: 'page.js'/, "path: 'public/page.js'"])
  edit('server.mjs', 'tanstack-server.mjs',
    [/^async function runAgent[^]*?^}/m, "import {runAgent} from './tanstack.mjs'"],
    [/run\.stop\(.*\)/, 'run.stop()'],
    [/path: 'page.js'/, "path: 'public/tanstack.js'"])
  const pageUser = [/'demo'(?= \/\/ YOUR SIGN-IN)/, "sessionStorage.user ?? 'demo'"]
  edit('clients.mjs', 'clients.mjs', pageUser)
  edit('page.jsx', 'pages/page.jsx', pageUser,
    [/from '@ai-sdk\/react'/, "from './ai-sdk-react.js'"],
    [/^createRoot.*/m, "import {mount} from './mount.js'\nmount(Chat)"])
}

async function bundlePages(directory) {
  const {build} = await import('esbuild')
  const entryPoints = ['pages/page.jsx', ...PAGES.map((name) => `pages/${name}.js`)]
  mkdirSync(join(directory, 'public'))
  // Strict Mode works only in React's development build.
  const define = {'process.env.NODE_ENV': '"development"'}
  await build({define, absWorkingDir: directory, entryPoints, outdir: 'public', bundle: true, minify: true, format: 'esm', jsx: 'automatic'})
  for (const name of PAGES) {
    writeFileSync(join(directory, `public/${name}.html`), `<!doctype html><main></main><script type="module" src="${name}.js"></script>`)
  }
}

/** An instance of an application. It keeps its port when it restarts. */
class Backend {
  port = 0
  terminal
  #run

  static async start(run, command) {
    const backend = new Backend()
    backend.port = await freePorts()
    backend.#run = () => run(command(backend.port))
    await backend.run()
    return backend
  }

  get url() {
    return `http://127.0.0.1:${this.port}`
  }

  async run() {
    this.terminal = this.#run()
    await this.terminal.waitForOutput(this.url)
  }

  /** Sends SIGTERM, and waits until the port is closed. */
  async beginGracefulStop() {
    this.terminal.terminate()
    await until('a closed port', () => new Promise((resolve) => {
      const socket = connect(this.port, '127.0.0.1').on('error', () => resolve(true))
      socket.on('connect', () => resolve(!socket.destroy()))
    }))
  }
}
