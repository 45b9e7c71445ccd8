import {toolDefinition} from '@tanstack/ai/client'
import {ChatClient, fetchServerSentEvents} from '@tanstack/ai-client'

import {tanStackConnection} from '../clients.mjs'
import {inputSchema} from '../tools.mjs'
import {askCity, isDirect, threadId} from './common.js'

const connection = isDirect ? fetchServerSentEvents('/direct') : tanStackConnection('/answers')
const define = (name, options) => toolDefinition({name, description: name, inputSchema, ...options})
const tools = [define('pay', {needsApproval: true}), define('askCity').client((_, {toolCallId}) => askCity(connection.runs, toolCallId))]
let chat
const approval = () => chat.getInterrupts().find(({kind, status}) => kind === 'tool-approval' && status === 'pending')

window.driver = {
  ask: (text) => chat.sendMessage(text),
  approve: (approved) => approval().resolveInterrupt(approved),
  regenerate: () => chat.reload(),
  stop: () => chat.stop(),
  abort: () => chat.clear(),
  view: () => ({messages: chat.getMessages(), isBusy: chat.getIsLoading(), asksApproval: !!approval(), error: chat.getError()?.message}),
}
window.remount = () => {
  chat?.detach()
  chat?.dispose()
  chat = new ChatClient({connection, threadId, tools, onMessagesChange: connection.onMessagesChange, ...connection.runs?.saved()})
  chat.attach()
}
window.remount()
