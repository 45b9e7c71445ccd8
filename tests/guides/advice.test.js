// The manual's warnings about pitfalls. Each test shows the pitfall, and that the manual's code avoids it.
import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'
import {createRequire} from 'node:module'
import {join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {Broker} from '../browser/support/broker.js'
import {Document, substitute} from '../browser/support/document.js'
import {openPage, skip as noBrowser} from '../browser/support/page.js'
import {until, untilEqual} from '../browser/support/until.js'
import {KITS} from './support/packages.js'

const skip = noBrowser || process.env.NO_PACKAGES

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

/** For each framework, a script that mounts a list. `watch` is the code that keeps its `rows` up to date. */
const LISTS = {
  Vue: (watch) => `
    import {createApp, h, ref} from 'vue'
    const rows = ref([])
    ${watch}
    const render = () => [...rows.value.values()].map(({state}) => h('p', state))
    createApp({render}).mount(document.body)`,

  Svelte(watch) {
    const {compile} = createRequire(join(KITS, 'package.json'))('svelte/compiler')
    const component = `
      <script>
        let rows = $state([])
        ${watch}
      </script>
      {#each rows.values() as {state}}<p>{state}</p>{/each}`
    return `${compile(component, {name: 'List'}).js.code}
      import {mount} from 'svelte'
      mount(List, {target: document.body})`
  },
}

for (const [name, listWith] of Object.entries(LISTS)) {
  test(`a list in ${name} updates only if it copies the map of watchRows`, {skip: skip || process.env.NO_KITS}, async (t) => {
    const node = await Broker.start(t, '--auto-create')
    const openList = async (onChange) => {
      const page = await openPage(t)
      await runScript(page, listWith(`
        import {createClient, watchRows} from '@repl-broker/client'
        const options = {${onChange}}
        const client = createClient({url: '${node.url}'})
        // A list that loads before its client is connected may load again, into a new map.
        client.subscribe('orders', () => {}).ready.then(() => watchRows(client, 'orders', {
          load: () => [{id: 7, state: 'open'}],
          onChange(map) {
            options.onChange(map)
            document.title = map.get('7').state
          },
        }))`))
      await page.getByText('open').waitFor()
      return page
    }

    const advice = inlineCode(`docs/frameworks/${name.toLowerCase()}.md`, 'onChange')
    const withCopy = await openList(advice)
    const withMap = await openList(advice.replace('[...map.values()]', 'map'))

    await node.publish('orders', {value: {id: 7, state: 'paid'}})
    for (const page of [withCopy, withMap]) await untilEqual('the change', () => page.title(), 'paid')
    assert.equal(await withCopy.textContent('p'), 'paid')
    assert.equal(await withMap.textContent('p'), 'open')
  })
}

test('fetch-event-source resumes after a restart only if onclose throws', {skip}, async (t) => {
  const node = await Broker.start(t, '--auto-create', '--drain-window', '1s')
  await node.publish('news', {value: 'before'})
  const openStream = async (options) => {
    const page = await openPage(t)
    await runScript(page, `
      import {fetchEventSource} from '@microsoft/fetch-event-source'
      function onmessage({event, data}) {
        if (data && !event) document.body.append(JSON.parse(data).value, ' ')
      }
      fetchEventSource('${node.url}/sse?topic=news&after=earliest', {onmessage, ${options}})
        .then(() => document.body.append('stopped'))`)
    await page.getByText('before').waitFor()
    return page
  }

  const withAdvice = await openStream(inlineCode('docs/backends.md', 'onclose'))
  const withDefaults = await openStream('')

  await node.stop()
  await node.run()
  await node.publish('news', {value: 'after'})
  await untilEqual('a resumed stream', () => withAdvice.textContent('body'), 'before after ')
  await untilEqual('a stopped stream', () => withDefaults.textContent('body'), 'before stopped')
})

test("the client's example warns of an outage, but not when a subscription with history causes `connecting`", {skip}, async (t) => {
  const {example} = Document.of('clients/ts/README.md').codeBlocks('Staying connected', 'ts', 'example')
  const node = await Broker.start(t)
  const page = await openPage(t)
  await runScript(page, `
    const console = {log: (text) => document.body.append(text)}
    ${substitute(example, {7375: node.port})}
    window.client = client`)
  await page.waitForFunction(() => window.client.state.kind === 'live')

  const states = await page.evaluate(async () => {
    const states = []
    window.client.onState(({kind}) => states.push(kind))
    await window.client.subscribe('row:1', () => {}, {from: {last: 1}}).ready
    return states
  })
  assert.ok(states.includes('connecting'), states.join())
  assert.equal(await page.textContent('body'), '')

  await node.kill()
  await until('a warning', async () => (await page.textContent('body')).startsWith('retry in'))
})

/** The first inline code of a page that begins with these characters. */
function inlineCode(path, start) {
  const spans = readFileSync(join(ROOT, path), 'utf8').split('`')
  return spans.find((span) => span.startsWith(start)) ?? assert.fail(`${path} lacks ${start}`)
}

/** Bundles a module with the client and the locked packages, and runs it in a page. */
async function runScript(page, contents) {
  // Imported here, so that the tests can be skipped if it is not installed.
  const {build} = await import('esbuild')
  const {outputFiles} = await build({
    stdin: {contents, resolveDir: KITS},
    alias: {'@repl-broker/client': join(ROOT, 'clients/ts/dist/index.js')},
    bundle: true,
    write: false,
  })
  await page.addScriptTag({content: outputFiles[0].text})
}
