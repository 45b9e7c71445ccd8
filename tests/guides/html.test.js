import assert from 'node:assert/strict'
import test from 'node:test'

import {Balancer} from '../browser/support/balancer.js'
import {startCluster} from '../browser/support/broker.js'
import {Document} from '../browser/support/document.js'
import {browse, skip as noBrowser} from '../browser/support/page.js'
import {until} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const skip = noBrowser || process.env.NO_PACKAGES || process.env.NO_PYTHON

const GUIDE = Document.of('docs/html.md')
const {install, serve} = GUIDE.codeBlocks('Set up', 'sh', 'install', 'serve')
const LIBRARIES = ['htmx 2', 'htmx 4', 'Turbo', 'Datastar'].map((name) => ({
  name,
  file: `${name.toLowerCase().replace(' ', '')}.html`,
  // The others append.
  replaces: name === 'Datastar',
  ...GUIDE.codeBlocks(name, 'sh', 'write', 'publish'),
}))
const COMMENT = GUIDE.codeBlocks("Users' text in Datastar", 'sh', 'write', 'publish')
const {render} = GUIDE.codeBlocks('Pages that your server renders', 'sh', 'render')

assert.deepEqual(GUIDE.unusedBlocks(), [])

test('htmx, Turbo and Datastar show each fragment once, while a node is killed and one shuts down', {skip, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const [first, second, third] = await startCluster(t)
  const balancer = await Balancer.start(t, [first, second])
  workspace.rename({7375: new URL(balancer.url).port})
  const run = (commands) => workspace.runInTerminal(`export REPL_SERVER=${third.url}\n${commands}`).waitForSuccess()
  await run(install + LIBRARIES.map(({write}) => write).join(''))
  const site = await workspace.serve(serve)

  // So that all pages connect to the first node.
  await second.kill()
  const context = (await browse(t, site)).context()
  const pages = []
  for (const library of LIBRARIES) {
    const page = await context.newPage()
    await page.goto(`${site}/${library.file}`)
    pages.push({...library, page})
  }

  const texts = []
  const publishAndCheck = async (text) => {
    texts.push(text)
    await run(LIBRARIES.map(({publish}) => publish.replace('Hello', text)).join(''))
    for (const {name, page, replaces} of pages) {
      const items = page.locator('ul > li')
      await until(`“${text}” in the page of ${name}`, () => items.filter({hasText: text}).count())
      assert.deepEqual(await items.allTextContents(), replaces ? [text] : texts, name)
    }
  }
  await publishAndCheck('Grüße, "quoted"')
  await second.run()
  await first.kill()
  await publishAndCheck('After the kill')
  await first.run()
  await second.stop()
  await publishAndCheck('After the shutdown')

  await t.test("Datastar shows a user's comment as text, whatever its line breaks are", async () => {
    const {page} = pages.find(({name}) => name === 'Datastar')
    await run(COMMENT.write + COMMENT.publish.replace('Hello', String.raw`<b>Hello</b>\r\n\r\rfragments &amp;\n\revent: x`))
    await page.getByText('Hello').waitFor()
    const lines = ['<b>Hello</b>', '', '', 'fragments &amp;', '', 'event: x', 'selector body', 'mergeMode inner']
    assert.deepEqual(await page.locator('#stream + #news > li').allInnerTexts(), [lines.join('\n')])
  })

  await t.test('a rendered page gets what was published since it was rendered, and nothing older', async () => {
    const {page, publish} = pages.find(({name}) => name === 'Turbo')
    await run(render + publish)
    await page.goto(`${site}/rendered.html`)
    await page.getByText('Hello').waitFor()
    assert.deepEqual(await page.locator('ul > li').allTextContents(), ['From the database', 'Hello'])
  })

  await t.test("htmx 2 repeats nothing after a proxy's 502", async () => {
    const {page, publish} = pages.find(({name}) => name === 'htmx 2')
    await page.route(/\/sse\?/, (route) => route.fulfill({status: 502, headers: {'Access-Control-Allow-Origin': site, 'Access-Control-Allow-Credentials': 'true'}}), {times: 1})
    await second.run()
    await first.kill()
    await run(publish)
    await page.getByText('Hello').waitFor()
    assert.deepEqual(await page.locator('ul > li').allTextContents(), [...texts, 'Hello'])
  })
})
