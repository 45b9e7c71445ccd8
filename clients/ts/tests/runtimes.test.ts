import {execFile, spawn} from 'node:child_process'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'
import {promisify} from 'node:util'

import {describe, expect, onTestFinished, test} from 'vitest'

import {startTlsNode, writeCertificate} from '../../../tests/browser/support/tls.js'
import {createClient} from '../src/index.js'
import {scenarios} from './portable/scenarios.js'
import {bundle} from './support/bundle.js'
import {noBrowser, openScript} from './support/chromium.js'
import {currentTest, startNode, WAIT_TIMEOUT_MS} from './support/cluster.js'
import {folderWith} from './support/folder.js'
import {commandOf, trusting} from './support/runtimes.js'

describe('in Node.js', () => {
  test.each(Object.entries(scenarios))('%s', async (_, scenario) => {
    await scenario({createClient, url: (await startNode('--auto-create')).url})
  })
})

test.skipIf(noBrowser)('every scenario passes in Chromium', async ({annotate}) => {
  const {url} = await startNode('--auto-create')
  const page = await openScript('tests/portable/page.ts')
  for (const name of Object.keys(scenarios)) {
    const run = (name: string) => page.evaluate(`run(${JSON.stringify(name)}, ${JSON.stringify(url)})`)
    await expect(run(name), name).resolves.toBeUndefined()
  }
  await annotate(`${Object.keys(scenarios).length} scenarios`)
})

describe.each(['Deno', 'Bun'] as const)('in %s', (runtime) => {
  test('every scenario passes', async ({skip}) => {
    const [program, args] = commandOf(runtime, {skip})
    const {url} = await startNode('--auto-create')
    const dir = mkdtempSync(join(tmpdir(), 'repl-client-'))
    onTestFinished(() => rmSync(dir, {recursive: true}))
    const file = join(dir, 'main.mjs')
    writeFileSync(file, await bundle('tests/portable/main.ts'))
    const child = spawn(program, [...args, file, url], {stdio: ['ignore', 'pipe', 'pipe']})
    let output = ''
    for (const stream of [child.stdout, child.stderr]) stream.setEncoding('utf8').on('data', (text) => (output += text))
    await once(child, 'close')
    // A scenario subscribes with a closed client.
    const lines = output.split('\n').filter((line) => line && !line.startsWith('repl: the client is closed'))
    expect(lines).toEqual(Object.keys(scenarios).map((name) => `passed ${name}`))
  })

  test('a server has 1,000 streams over TLS, and publishes beside them', async ({skip}) => {
    const command = commandOf(runtime, {skip})
    const {stdout} = await serveUsers(command, 1_000, {BUN_CONFIG_MAX_HTTP_REQUESTS: '10000'})
    expect(JSON.parse(stdout)).toMatchObject({served: 1_000})
  })
})

test("with Bun's default limit, streams leave room for a publish, and those that wait name the cure", async ({
  skip,
}) => {
  const {stdout, stderr} = await serveUsers(commandOf('Bun', {skip}), 250)
  const cure = expect.stringContaining('raise BUN_CONFIG_MAX_HTTP_REQUESTS')
  expect([JSON.parse(stdout), stderr]).toEqual([{served: 250, waiting: cure}, cure])
})

/** Runs a server with 1,000 users of a node with TLS, until so many have a message. */
async function serveUsers([program, args]: [string, string[]], served: number, env = {}) {
  const certificate = writeCertificate(currentTest())
  const {url} = await startTlsNode(currentTest(), certificate, '--auto-create')
  const file = join(folderWith({'main.mjs': await bundle('tests/portable/users-main.ts')}), 'main.mjs')
  const options = {env: {...trusting(certificate.cert), ...env}, timeout: WAIT_TIMEOUT_MS}
  return promisify(execFile)(program, [...args, file, url, `${served}`], options)
}
