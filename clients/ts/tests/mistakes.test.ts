// Habits from other libraries that plain JavaScript lets through.
import {expect, onTestFinished, test, vi} from 'vitest'

import {createClient} from '../src/index.js'
import {startNode, until} from './support/cluster.js'

function captureWarnings(): unknown[][] {
  const warn = vi.spyOn(console, 'warn').mockReturnValue()
  onTestFinished(() => warn.mockRestore())
  return warn.mock.calls
}

test("Pusher's order of arguments gives a warning, and options give none", async () => {
  const {url} = await startNode('--auto-create')
  const warnings = captureWarnings()

  const {signal} = new AbortController()
  const options = {key: 'k', headers: {}, type: 't', end: false, signal, patienceMs: 60_000, latest: false}
  await createClient({url}).publish('orders', 'paid', options)
  expect(warnings).toEqual([])

  for (const data of [{id: 7}, [7], 'text', 7]) await createClient({url}).publish('orders', 'paid', data as never)
  expect(warnings).toEqual(Array(4).fill([expect.stringContaining('publish(topic, data, {type})')]))
})

test.for(['ws', 'wss'])('a %s:// URL gives a warning that names the cause', async (scheme) => {
  const {url} = await startNode()
  const warnings = captureWarnings()
  const client = createClient({url: url.replace('http', scheme)})
  onTestFinished(() => client.close())

  client.subscribe('news', () => {})
  await until('a warning', () => warnings.length > 0)
  expect(warnings[0]).toEqual([expect.stringContaining('must begin with http:// or https://')])
})
