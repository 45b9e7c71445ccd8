import {chat, chatParamsFromRequestBody, toolDefinition, toServerSentEventsResponse} from '@tanstack/ai'
import {openaiCompatibleText} from '@tanstack/ai-openai/compatible'

import {callTool, inputSchema} from './tools.mjs'

const adapter = openaiCompatibleText('mock', {baseURL: process.env.OPENAI_BASE_URL, apiKey: 'mock'})
const define = (name, options) => toolDefinition({name, description: name, inputSchema, ...options})
const serverTool = (name, options) => define(name, options).server((input, {abortSignal}) => callTool(name, input, abortSignal))
const tools = [serverTool('weather'), serverTool('pay', {needsApproval: true}), define('askCity')]

export async function runAgent(body, signal) {
  const abortController = new AbortController()
  signal.addEventListener('abort', () => abortController.abort())
  const {messages, threadId, runId, parentRunId, resume} = await chatParamsFromRequestBody(body)
  return toServerSentEventsResponse(chat({adapter, tools, messages, threadId, runId, parentRunId, resume, abortController}))
}
