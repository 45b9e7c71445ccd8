import {FetchStreamTransport, useStream} from '@langchain/langgraph-sdk/react'
import {createElement, useEffect} from 'react'
import {createRoot} from 'react-dom/client'

import {langGraphTransport} from '../clients.mjs'
import {askCity, isDirect, threadId} from './common.js'

const transport = isDirect ? new FetchStreamTransport({apiUrl: '/direct'}) : langGraphTransport('/answers')

function Chat() {
  const stream = useStream({transport, threadId})
  const {messages, isLoading, interrupt, error} = stream
  const resume = (value) => stream.submit(null, {command: {resume: value}})
  const cityRequest = !isLoading && interrupt?.value === 'city' ? interrupt.id : undefined

  useEffect(() => void (isDirect || transport.rejoin(stream)), [])
  useEffect(() => void (cityRequest && Promise.resolve(askCity(transport.runs, cityRequest)).then(resume)), [cityRequest])

  window.driver = {
    ask: (content) => stream.submit({messages: [{type: 'human', content}]}),
    approve: (approved) => resume(approved ? 'yes' : 'no'),
    regenerate: () => stream.submit({messages: [{type: 'remove', content: '', id: messages.at(-1).id}]}),
    stop: () => transport.runs.stop(),
    view: () => ({messages, isBusy: isLoading, asksApproval: interrupt?.value === 'approval', error: error?.message}),
  }
}

createRoot(document.querySelector('main')).render(createElement(Chat))
