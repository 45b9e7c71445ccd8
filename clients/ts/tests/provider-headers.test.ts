import {expect, test} from 'vitest'

import {createClient, history, pipe} from '../src/index.js'
import {startNode} from './support/cluster.js'

test("pipe doesn't relay what an SDK adds of its HTTP exchange, even through a generator", async () => {
  const client = createClient({url: (await startNode('--auto-create')).url})
  const headers = {'openai-organization': 'private'}
  const own = {type: 'finish', request: {body: 'a'}, response: {headers: ['Name', 'Price']}}
  async function* parts() {
    yield {type: 'start-step', request: {body: {system: 'private'}}, warnings: []}
    yield {type: 'finish-step', response: {id: '1', modelId: 'mock', headers}, finishReason: 'stop'}
    yield {type: 'finish', response: {id: '1', modelId: 'mock', headers, body: 'private'}}
    yield {candidates: [], sdkHttpResponse: {headers}, automaticFunctionCallingHistory: ['private']}
    yield own
  }
  await pipe(client, 'answer', parts())

  const values: unknown[] = []
  for await (const message of history(client, 'answer')) if (!message.end) values.push(message.value)
  expect(values).toEqual([
    {type: 'start-step', request: {}, warnings: []},
    {type: 'finish-step', response: {id: '1', modelId: 'mock'}, finishReason: 'stop'},
    {type: 'finish', response: {id: '1', modelId: 'mock'}},
    {candidates: []},
    own,
  ])
})
