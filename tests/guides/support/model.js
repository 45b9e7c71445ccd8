import {once} from 'node:events'
import {createServer} from 'node:http'
import {json} from 'node:stream/consumers'

/** The tools that the model calls after a question with this first word. */
const TOOLS = {Weather: ['weather'], Pay: ['pay'], City: ['askCity'], Both: ['askCity', 'weather']}

/**
 * What the model and the tools have seen of one chat.
 *
 * @typedef {object} ChatLog
 * @property {unknown[]} requests The messages of each request to the model.
 * @property {string[]} toolCalls
 * @property {(point: string, response: import('node:http').ServerResponse) => Promise<void>} reach
 *   Delays the model or a tool. The points are `before answer N`, `within answer N` and `within TOOL`.
 */

/** OpenAI's chat API, whose answers depend only on the conversation, and the server's tools. */
export class Model {
  /** Commands that point the agents at this server. */
  exports = ''
  /** @type {Map<string, ChatLog>} By the name that a chat's first question has in brackets. */
  chats = new Map()

  /** @param {import('node:test').TestContext} t */
  static async start(t) {
    const model = new Model()
    const server = createServer(async (request, response) => {
      const body = await json(request)
      if (body.messages) await model.#answer(body.messages, response)
      else await model.#runTool(request.url.slice(1), body.chat, response)
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    t.after(() => server.close().closeAllConnections())
    const url = `http://127.0.0.1:${server.address().port}`
    model.exports = `export MODEL=mock OPENAI_BASE_URL=${url}/v1 OPENAI_API_KEY=mock TOOLS_URL=${url}\n`
    return model
  }

  async #answer(messages, response) {
    const [, chat] = /\[(chat-\d+)]/.exec(JSON.stringify(messages))
    const log = this.chats.get(chat)
    const number = log.requests.push(messages)
    const {role, content} = messages.at(-1)
    const tools = (role === 'user' && TOOLS[/\w+/.exec(content[0].text ?? content)]) || []
    const send = (delta, reason = null) => {
      const choices = [{index: 0, delta, finish_reason: reason}]
      const chunk = {id: `chatcmpl-${number}`, object: 'chat.completion.chunk', created: 1, model: 'mock', choices}
      if (!response.writableEnded) response.write(`data: ${JSON.stringify(chunk)}\n\n`)
    }

    await log.reach(`before answer ${number}`, response)
    response.writeHead(200, {'Content-Type': 'text/event-stream'})
    send({role: 'assistant', content: 'Wörds '})
    send({content: `begin ${number}.\n`})
    await log.reach(`within answer ${number}`, response)
    send({content: 'Wörds '})
    send({content: `end ${number}.`})
    for (const [index, name] of tools.entries()) {
      send({tool_calls: [{index, id: `call-${number}-${index}`, type: 'function', function: {name, arguments: '{"chat":'}}]})
      send({tool_calls: [{index, function: {arguments: `"${chat}"}`}}]})
    }
    send({}, tools.length > 0 ? 'tool_calls' : 'stop')
    if (!response.writableEnded) response.end('data: [DONE]\n\n')
  }

  async #runTool(name, chat, response) {
    const log = this.chats.get(chat)
    log.toolCalls.push(name)
    await log.reach(`within ${name}`, response)
    response.end(`The result of ${name}.`)
  }
}
