import assert from 'node:assert/strict'
import {once} from 'node:events'
import {createServer} from 'node:http'
import {Readable} from 'node:stream'
import test from 'node:test'

import {Broker} from '../browser/support/broker.js'
import {startTlsNode, writeCertificate} from '../browser/support/tls.js'
import {until} from '../browser/support/until.js'
import {Provider} from './support/provider.js'
import {TIMEOUT_MS as timeout} from './support/workspace.js'

test('pipe takes what the streaming calls of the SDKs return', {skip: process.env.NO_PACKAGES, timeout}, async (t) => {
  const {createClient, pipe, response} = await import('../../clients/ts/dist/index.js')
  const {resumingFetch} = await import('../../clients/ts/dist/fetch/index.js')
  const {OpenAI: OpenAI6} = await import('openai6')
  const [{OpenAI}, {Anthropic}] = [await import('openai'), await import('@anthropic-ai/sdk')]
  const [{createUIMessageStream, jsonSchema, Output, streamText}, {createOpenAI}] = [await import('ai'), await import('@ai-sdk/openai')]
  const [node, provider] = [await Broker.start(t, '--auto-create'), await Provider.start(t)]
  const client = createClient({url: node.url})
  const stored = async (topic) => (await node.get(`/topics/${topic}/messages`)).messages
  const request = {model: 'mock', max_tokens: 9, messages: [], stream: true}
  const openai = (options) => new OpenAI({apiKey: 'mock', baseURL: `${provider.url}/v1`, ...options}).chat.completions
  const openai6 = (options) => new OpenAI6({apiKey: 'mock', baseURL: `${provider.url}/v1`, ...options}).chat.completions
  const responses = (options) => new OpenAI({apiKey: 'mock', baseURL: `${provider.url}/v1`, ...options}).responses
  const anthropic = (options) => new Anthropic({apiKey: 'mock', baseURL: provider.url, ...options}).messages
  const model = createOpenAI({apiKey: 'mock', baseURL: `${provider.url}/v1`}).chat('mock')
  const readers = new Map([
    [openai, (fetch) => openai({fetch}).stream(request).finalContent()],
    [openai6, (fetch) => openai6({fetch}).stream(request).finalContent()],
    [responses, async (fetch) => (await responses({fetch}).stream(request).finalResponse()).output_text],
    [anthropic, (fetch) => anthropic({fetch}).stream(request).finalText()],
  ])
  const calls = {
    create: (sdk) => sdk().create(request),
    asResponse: (sdk) => sdk().create(request).asResponse(),
    stream: (sdk) => sdk().stream(request),
  }

  for (const [sdk, read] of readers) {
    for (const [name, call] of Object.entries(calls)) {
      await t.test(`${sdk.name}: ${name} is read back whole, or fails if it is cut or reports an error`, async () => {
        for (const ending of ['finish', 'stop', 'fail']) {
          const topic = `${sdk.name}:${name}:${ending}`
          const piped = pipe(client, topic, call(sdk))
          const answer = await provider.nextAnswer()
          answer.say(5)
          // Too large for a message. While it is stored, the SDK reads on.
          answer.say(1, 'x'.repeat(80_000))
          answer[ending]('Overloaded')
          const fetch = () => response(client, topic)
          if (ending === 'finish') assert.deepEqual([await piped, await read(fetch)], [{stopped: false}, answer.text])
          else await assert.rejects(piped).then(() => assert.rejects(read(fetch), ending === 'fail' ? /Overloaded/ : Error))
        }
      })
    }

    await t.test(`${sdk.name}: a stop leaves the other branch of tee() whole`, async () => {
      const [stream, answer] = await Promise.all([sdk().create(request), provider.nextAnswer()])
      const [shown, billed] = stream.tee()
      await client.publish(`${sdk.name}:tee`, null, {end: true})
      assert.equal((await pipe(client, `${sdk.name}:tee`, shown)).stopped, true)
      answer.say(1, 'later')
      answer.finish()
      assert.match(JSON.stringify(await Readable.from(billed).toArray()), /later/)
    })

    await t.test(`${sdk.name}: a stop aborts a silent model`, async () => {
      await client.publish(`${sdk.name}:silent`, null, {end: true})
      const [, answer] = await Promise.all([pipe(client, `${sdk.name}:silent`, sdk().create(request)), provider.nextAnswer()])
      await until('the abort of the model', () => answer.isClosed)
    })

    await t.test(`${sdk.name}: the helper has its final message afterwards`, async () => {
      const stream = sdk().stream(request)
      const [piped, answer] = [pipe(client, `${sdk.name}:final`, stream), await provider.nextAnswer()]
      answer.say(1, 'kept')
      answer.finish()
      await piped
      assert.match(JSON.stringify(await (stream.finalMessage ?? stream.finalResponse).call(stream)), /kept/)
      assert.equal(stream.controller.signal.aborted, false)
    })

    await t.test(`${sdk.name}: a stream that has dropped events is refused`, async () => {
      for (const hasEnded of [false, true]) {
        const stream = sdk().stream(request)
        const begun = Promise.race(['chunk', 'event', 'streamEvent'].map((name) => stream.emitted(name)))
        const [answer] = await Promise.all([provider.nextAnswer(), begun])
        answer.finish()
        if (hasEnded) await stream.done()
        await assert.rejects(pipe(client, `${sdk.name}:late:${hasEnded}`, stream), /before any await/)
      }
    })

    await t.test(`${sdk.name}: readers don't get the refusal of an API key`, async () => {
      const fetch = async () => Response.json({error: {message: 'the key sk-123 is wrong'}}, {status: 401})
      await assert.rejects(pipe(client, `${sdk.name}:key`, sdk({fetch}).create(request)), /sk-123/)
      assert.match(await (await response(client, `${sdk.name}:key`)).text(), /"message":"source-failed: the response has the status 401"/)
    })
  }

  await t.test("behind resumingFetch, the AI SDK's Responses provider and AG-UI report a topic that has failed before its first event", async (t) => {
    await assert.rejects(pipe(client, 'early', Promise.reject(new Error('password=1'))), /password=1/)
    const route = createServer(async (_, reply) => {
      const {status, headers, body} = await response(client, 'early')
      Readable.fromWeb(body).pipe(reply.writeHead(status, Object.fromEntries(headers)))
    })
    await once(route.listen(0, '127.0.0.1'), 'listening')
    t.after(() => route.close().closeAllConnections())

    const url = `http://127.0.0.1:${route.address().port}`
    const sdk = createOpenAI({apiKey: 'mock', baseURL: url, fetch: resumingFetch})
    const errors = []
    await streamText({model: sdk.responses('mock'), prompt: 'Hello', maxRetries: 0, onError: ({error}) => errors.push(error)}).consumeStream()
    assert.match(errors.map((error) => error.message ?? JSON.stringify(error)).join(), /The writer has failed/)

    const {HttpAgent} = await import('@ag-ui/client')
    const reported = []
    await new HttpAgent({url, fetch: resumingFetch}).runAgent({}, {onRunErrorEvent: ({event}) => void reported.push(event.message)})
    assert.match(reported.join(), /^The writer has failed\.$/)
  })

  await t.test("the turns of Anthropic's tool runner are read, with the names of their events", async () => {
    const runner = new Anthropic({apiKey: 'mock', baseURL: provider.url}).beta.messages.toolRunner({...request, tools: []})
    const [piped, answer] = [pipe(client, 'runner', runner), await provider.nextAnswer()]
    answer.say(3)
    answer.finish()
    await piped
    assert.equal(await readers.get(anthropic)(() => response(client, 'runner')), answer.text)
    assert.equal((await runner.done()).content[0].text, answer.text)
  })

  await t.test("Anthropic's events keep their names without a message_start", async () => {
    const fetch = async () => new Response('event: agent.message\ndata: {"type":"agent.message"}\n\n')
    await pipe(client, 'session', new Anthropic({apiKey: 'mock', fetch}).beta.sessions.events.stream('id'))
    assert.equal((await stored('session'))[0].type, 'agent.message')
  })

  const [{GoogleGenAI}, {GoogleGenerativeAI}] = [await import('@google/genai'), await import('@google/generative-ai')]
  const google = (fetch) => new GoogleGenAI({apiKey: 'mock', httpOptions: {baseUrl: provider.url, fetch}})
  const generate = (fetch) => google(fetch).models.generateContentStream({model: 'mock', contents: 'a'})
  const gemini = {
    fetch: () => fetch(`${provider.url}/v1beta/models/mock:streamGenerateContent?alt=sse`, {method: 'POST'}),
    generateContentStream: generate,
    sendMessageStream: () => google().chats.create({model: 'mock'}).sendMessageStream({message: 'a'}),
    interactions: () => google().interactions.create({model: 'mock', input: 'a', stream: true}),
    async 'generative-ai'() {
      const older = new GoogleGenerativeAI('mock').getGenerativeModel({model: 'mock'}, {baseUrl: provider.url})
      const result = await older.generateContentStream('a')
      result.response.catch(() => {})
      return result.stream
    },
  }
  for (const [name, call] of Object.entries(gemini)) {
    await t.test(`Gemini: ${name} is read back whole, or fails if it is cut or reports an error`, async () => {
      for (const ending of ['finish', 'stop', 'fail']) {
        const topic = `gemini:${name}:${ending}`
        const [piped, answer] = [pipe(client, topic, call()), await provider.nextAnswer()]
        answer.say(5)
        answer[ending]('Overloaded')
        const read = async () => {
          const fetch = () => response(client, topic)
          const stream = name === 'interactions' ? google(fetch).interactions.create({model: 'mock', input: 'a', stream: true}) : generate(fetch)
          const chunks = await Readable.from(await stream).toArray()
          assert.ifError(chunks.at(-1)?.error)
          return chunks.map((chunk) => chunk.text ?? chunk.delta?.text).join('')
        }
        if (ending === 'finish') assert.deepEqual([await piped, await read()], [{stopped: false}, answer.text])
        else await assert.rejects(piped).then(() => assert.rejects(read()))
      }
    })
  }

  await t.test("Gemini: an application's generator may leave out the last chunk", async () => {
    async function* withText() {
      for await (const chunk of await generate()) if (chunk.text) yield chunk
    }
    const [piped, answer] = [pipe(client, 'gemini:own', withText()), await provider.nextAnswer()]
    answer.say(1)
    answer.finish()
    assert.deepEqual(await piped, {stopped: false})
  })

  await t.test("the error event of OpenAI's responses fails the answer with its message, also as the first event", async () => {
    const error = {type: 'error', code: 'server_error', message: 'Overloaded'}
    for (const events of [[error], [{type: 'response.created'}, error]]) {
      const fetch = async () => new Response(events.map((event) => `event: ${event.type}\ndata: ${JSON.stringify(event)}\n\n`).join(''))
      // Version 6 yields the event, and version 7 throws it.
      await assert.rejects(pipe(client, `error:6:${events.length}`, new OpenAI6({apiKey: 'mock', fetch}).responses.create(request)), /source-failed: Overloaded/)
      await assert.rejects(pipe(client, `error:7:${events.length}`, responses({fetch}).create(request)), /Overloaded/)
      assert.match(await (await response(client, `error:7:${events.length}`)).text(), /^event: error\ndata: .*Overloaded/m)
    }
  })

  await t.test('a provider without a finish_reason is piped, or refused with the call to use', async () => {
    const askWith = (sdk, ...chunks) => {
      const events = [...chunks.map((chunk) => JSON.stringify(chunk)), '[DONE]'].map((data) => `data: ${data}\n\n`)
      return sdk({fetch: async () => new Response(events.join(''))}).create(request)
    }
    const ask = (...chunks) => askWith(openai, ...chunks)
    const chunk = (reason) => ({choices: [{index: 0, delta: {content: 'a'}, finish_reason: reason}]})
    await pipe(client, 'reason:missing', await askWith(openai6, chunk()))
    // Version 7 turns a missing reason into `null`, which a truncated response has too.
    await assert.rejects(pipe(client, 'reason:filled', await ask(chunk())), /asResponse/)
    await pipe(client, 'reason:usage', await ask(chunk(null), {choices: [], usage: {}}))
    await assert.rejects(pipe(client, 'reason:null', await ask(chunk(null))), /asResponse/)
    await assert.rejects(pipe(client, 'reason:azure', await ask({choices: [], model: ''})), /stops before/)
    await pipe(client, 'reason:response', ask(chunk(null)).asResponse())
    await assert.rejects(pipe(client, 'reason:both', ask(chunk(null)).withResponse()), /`data`/)
  })

  await t.test("the AI SDK's streams need no finish, but fail with an error", async () => {
    const piped = pipe(client, 'ui:step', streamText({model, prompt: 'a'}).toUIMessageStream({sendFinish: false}))
    ;(await provider.nextAnswer()).finish()
    await piped
    const written = (part) => createUIMessageStream({execute: ({writer}) => writer.write(part)})
    await pipe(client, 'ui:own', written({type: 'text-start', id: '1'}))
    await assert.rejects(pipe(client, 'ui:error', written({type: 'error', errorText: 'Overloaded'})), /Overloaded/)
    const parts = [{type: 'error', errorText: 'Overloaded'}, {type: 'text-start', id: '1'}, {type: 'text-delta', id: '1', delta: 'a'}]
    await pipe(client, 'ui:fallback', createUIMessageStream({execute: ({writer}) => parts.forEach((part) => writer.write(part))}))
    const failed = pipe(client, 'ui:full', streamText({model, prompt: 'a', onError() {}}).fullStream)
    const answer = await provider.nextAnswer()
    answer.say(1)
    answer.fail('Overloaded')
    await assert.rejects(failed, /Overloaded/)
  })

  await t.test("readers of the AI SDK's stream don't get its exceptions", async () => {
    const fetch = () => Promise.reject(Object.assign(new Error('password=1'), {detail: 'password=2'}))
    const failing = createOpenAI({apiKey: 'mock', fetch}).chat('mock')
    await assert.rejects(pipe(client, 'ui:thrown', streamText({model: failing, prompt: 'a', onError() {}}).fullStream), /password=1/)
    const text = await (await response(client, 'ui:thrown')).text()
    assert.match(text, /The writer has failed/)
    assert.doesNotMatch(text, /password/)
  })

  await t.test("a finish reason that reports an error fails an SDK's stream", async () => {
    const answering = (chunk) => async () => new Response(`data: ${JSON.stringify(chunk)}\n\n`)
    const aborted = answering({choices: [{index: 0, delta: {}, finish_reason: 'abort'}]})
    await assert.rejects(pipe(client, 'failed:chat', openai({fetch: aborted}).create(request)), /reason abort/)
    const malformed = answering({candidates: [{finishReason: 'MALFORMED_FUNCTION_CALL'}]})
    await assert.rejects(pipe(client, 'failed:gemini', generate(malformed)), /reason MALFORMED/)
    const parts = createUIMessageStream({execute: ({writer}) => writer.write({type: 'finish', finishReason: 'error'})})
    await assert.rejects(pipe(client, 'failed:ui', parts), /reason error/)
  })

  await t.test('the result of streamText is refused with the call to use', async () => {
    const refused = assert.rejects(pipe(client, 'result', streamText({model, prompt: 'a'})), /toUIMessageStreamResponse/)
    ;(await provider.nextAnswer()).finish()
    await refused
  })

  await t.test('a list of the AI SDK is whole if it is empty or its elements look like errors', async (t) => {
    const warn = t.mock.method(console, 'warn', () => {})
    for (const elements of [[], [{type: 'error', error: 'a typo'}]]) {
      const choices = [{index: 0, delta: {content: JSON.stringify({elements})}, finish_reason: 'stop'}]
      const output = Output.array({element: jsonSchema({type: 'object'})})
      const [topic, fetch] = [`list:${elements.length}`, async () => new Response(`data: ${JSON.stringify({choices})}\n\n`)]
      await pipe(client, topic, streamText({model: createOpenAI({apiKey: 'mock', fetch}).chat('mock'), prompt: 'a', output}).elementStream)
      assert.deepEqual((await stored(topic)).map(({value}) => value), [...elements, null])
    }
    assert.deepEqual(warn.mock.calls.map((call) => /is empty/.test(call.arguments[0])), [true])
  })
})

test('a large event passes TLS and compression() while its answer is open', {skip: process.env.NO_PACKAGES, timeout}, async (t) => {
  const {createClient, pipe, response} = await import('../../clients/ts/dist/index.js')
  const [{Stream}, {default: compression}] = [await import('openai/streaming'), await import('compression')]
  const node = await startTlsNode(t, writeCertificate(t), '--auto-create')
  const client = createClient({url: node.url})
  const server = createServer(async (request, reply) => {
    const {headers, body} = await response(client, 'answer')
    compression()(request, reply, () => Readable.fromWeb(body).pipe(reply.setHeaders(headers)))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close().closeAllConnections())

  const event = {image: 'x'.repeat(300_000)}
  async function* model() {
    yield event
    for (const url of [`http://127.0.0.1:${server.address().port}`, `${node.url}/topics/answer/sse?format=raw`]) {
      const events = Stream.fromSSEResponse(await fetch(url), new AbortController())
      assert.deepEqual(await Readable.from(events).take(1).toArray(), [event])
    }
  }
  assert.deepEqual(await pipe(client, 'answer', model()), {stopped: false})
})
