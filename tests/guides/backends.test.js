import assert from 'node:assert/strict'
import test from 'node:test'

import {Document, substitute} from '../browser/support/document.js'
import {browse, skip as noBrowser} from '../browser/support/page.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const {NO_PYTHON, NO_SDKS, NO_PHP, NO_GO, NO_RUBY, NO_DOTNET} = process.env

/** Python serves the page. */
const skip = noBrowser || NO_PYTHON

/** Each language, and the reason to skip it. */
const LANGUAGES = {Python: NO_PYTHON, PHP: NO_PHP, Go: NO_GO, Ruby: NO_RUBY, 'C#': NO_DOTNET}

/** Longer than a read buffer, with multi-byte characters that can straddle a buffer boundary. */
const LONG = 'Grüße '.repeat(7_000)

const GUIDE = Document.of('docs/backends.md')
const SETUP = GUIDE.codeBlocks('Start a broker', 'sh', 'broker')
const LIVE_PAGE = Document.of('README.md').codeBlocks('A live page', 'sh', 'serve', 'publish')
const GENERATED = GUIDE.codeBlocks('A generated client', 'sh', 'program')

for (const [language, missing] of Object.entries(LANGUAGES)) {
  const {program} = GUIDE.codeBlocks(language, 'sh', 'program')

  test(`${language} signs a token, publishes idempotently, and reads live`, {skip: skip || missing, timeout}, async (t) => {
    const {workspace, page} = await setUp(t)
    const greeting = `Hello from ${language}`
    const first = workspace.runInTerminal(program)
    await first.waitForOutput(`"value":"${greeting}"`)
    await first.close()

    const second = workspace.runInTerminal(program)
    // The Go client hides the broker's own events.
    await second.waitForOutput(language === 'Go' ? greeting : '{"cursor":')
    for (const value of [LONG, 'The end']) {
      await workspace.runInTerminal(publish(value)).waitForSuccess()
      await second.waitForOutput(`"value":"${value}"`)
    }
    await page.getByText('The end').waitFor()
    assert.equal(await page.locator('pre').textContent(), `${greeting}\n${LONG}\nThe end\n`)
  })
}

test('a generated client publishes and reads history', {skip: skip || NO_SDKS, timeout}, async (t) => {
  const {workspace, page} = await setUp(t)
  const terminal = workspace.runInTerminal(GENERATED.program)
  await terminal.waitForSuccess()
  assert.match(terminal.output, /^1 Hello from a generated client$/m)
  await page.getByText('Hello from a generated client').waitFor()
})

test('every block of the guide for backends has a test', () => {
  // jvm.test.js runs those of Java.
  assert.deepEqual(GUIDE.unusedBlocks().filter(({section}) => section !== 'Java'), [])
})

/** @param {import('node:test').TestContext} t */
async function setUp(t) {
  const workspace = await Workspace.create(t)
  await workspace.startBroker(SETUP.broker)
  const url = await workspace.serve(substitute(LIVE_PAGE.serve, {'topic=hello': 'topic=news', '/tmp/live': 'live'}))
  return {workspace, page: await browse(t, url)}
}

/**
 * The command that publishes a text.
 *
 * @param {string} value
 */
function publish(value) {
  const auth = 'Authorization: Bearer $(repl token create --secret-file secret --publish news)'
  return `curl --fail-with-body -H "${auth}" -H 'Content-Type: application/json' -d '${JSON.stringify({value})}' http://127.0.0.1:7375/topics/news`
}
