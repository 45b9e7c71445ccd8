import assert from 'node:assert/strict'
import test from 'node:test'

import {Broker} from '../browser/support/broker.js'
import {Provider} from './support/provider.js'
import {TIMEOUT_MS as timeout} from './support/workspace.js'

test('pipe takes what the streaming calls of the SDKs return', {skip: process.env.NO_PACKAGES, timeout}, async (t) => {
  const {createClient, pipe, response} = await import('../../clients/ts/dist/index.js')
  const [{OpenAI}, {Anthropic}] = [await import('openai'), await import('@anthropic-ai/sdk')]
  const [{streamText}, {createOpenAI}] = [await import('ai'), await import('@ai-sdk/openai')]
  const [node, provider] = [await Broker.start(t, '--auto-create'), await Provider.start(t)]
  const client = createClient({url: node.url})
  const request = {model: 'mock', max_tokens: 9, messages: [], stream: true}
  const openai = (options) => new OpenAI({apiKey: 'mock', baseURL: `${provider.url}/v1`, ...options}).chat.completions
  const anthropic = (options) => new Anthropic({apiKey: 'mock', baseURL: provider.url, ...options}).messages
  const model = createOpenAI({apiKey: 'mock', baseURL: `${provider.url}/v1`}).chat('mock')
  const readers = new Map([
    [openai, (fetch) => openai({fetch}).stream(request).finalContent()],
    [anthropic, (fetch) => anthropic({fetch}).stream(request).finalText()],
  ])
  const calls = {
    create: (sdk) => sdk().create(request),
    asResponse: (sdk) => sdk().create(request).asResponse(),
    stream: (sdk) => sdk().stream(request),
  }

  for (const [sdk, read] of readers) {
    for (const [name, call] of Object.entries(calls)) {
      await t.test(`${sdk.name}: ${name} is read back whole, or fails if it is cut`, async () => {
        for (const ending of ['finish', 'stop']) {
          const topic = `${sdk.name}:${name}:${ending}`
          const piped = pipe(client, topic, call(sdk))
          const answer = await provider.nextAnswer()
          answer.say(5)
          answer[ending]()
          const fetch = () => response(client, topic)
          if (ending === 'finish') assert.deepEqual([await piped, await read(fetch)], [{stopped: false}, answer.text])
          else await assert.rejects(piped).then(() => assert.rejects(read(fetch)))
        }
      })
    }
  }

  await t.test('the result of streamText is refused with the call to use', async () => {
    const refused = assert.rejects(pipe(client, 'result', streamText({model, prompt: 'a'})), /toUIMessageStreamResponse/)
    ;(await provider.nextAnswer()).finish()
    await refused
  })

  await t.test('an empty textStream is no answer', async () => {
    const refused = assert.rejects(pipe(client, 'text', streamText({model, prompt: 'a'}).textStream), /is empty/)
    ;(await provider.nextAnswer()).finish()
    await refused
  })
})
