import {HttpAgent} from '@ag-ui/client'

import {agUiAgent} from '../clients.mjs'
import {askCity, isDirect} from './common.js'

const agent = isDirect ? new HttpAgent({url: '/direct'}) : agUiAgent('/answers')
const tools = [{name: 'askCity', description: 'Asks the page.', parameters: {type: 'object', properties: {chat: {type: 'string'}}}}]
let isBusy = false
let error
agent.subscribe({onRunErrorEvent: ({event}) => void (error = event.message)})

/** Waits for a run, and continues it if it has called the page's tool. */
async function follow(running) {
  isBusy = true
  await running.catch(({message}) => (error ??= message))

  const isAnswered = ({id}) => agent.messages.some(({toolCallId}) => toolCallId === id)
  const calls = agent.messages.flatMap(({toolCalls = []}) => toolCalls)
  const call = calls.find((each) => each.function.name === 'askCity' && !isAnswered(each))
  if (call) {
    agent.addMessage({id: crypto.randomUUID(), role: 'tool', toolCallId: call.id, content: await askCity(agent.runs, call.id)})
    return run()
  }
  isBusy = false
}

const run = (options) => follow(agent.runAgent({tools, ...options}))

window.driver = {
  ask(content) {
    agent.addMessage({id: crypto.randomUUID(), role: 'user', content})
    run()
  },
  approve: (approved) => run({resume: agent.pendingInterrupts.map(({id}) => ({interruptId: id, status: 'resolved', payload: {approved}}))}),
  regenerate() {
    agent.setMessages(agent.messages.slice(0, -1))
    run()
  },
  stop: () => agent.runs.stop(),
  abort: () => agent.abortRun(),
  view: () => ({messages: agent.messages, isBusy, asksApproval: agent.pendingInterrupts.length > 0, error}),
}
// The agent outlives its view, which only rejoins again.
window.remount = () => (isBusy ? agent.rejoin() : follow(agent.rejoin()))
if (!isDirect) window.remount()
