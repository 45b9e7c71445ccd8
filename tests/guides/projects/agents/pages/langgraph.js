import {FetchStreamTransport, useStream} from '@langchain/langgraph-sdk/react'
import {useEffect, useState} from 'react'

import {langGraphTransport} from '../clients.mjs'
import {askCity, isDirect, threadId} from './common.js'
import {mount} from './mount.js'

function Chat() {
  const [transport] = useState(() => (isDirect ? new FetchStreamTransport({apiUrl: '/direct'}) : langGraphTransport('/answers')))
  const stream = useStream({transport, threadId, onStop: transport.runs?.stop})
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
    abort: () => stream.stop(),
    view: () => ({messages, isBusy: isLoading, asksApproval: interrupt?.value === 'approval', error: error?.message}),
  }
}

mount(Chat)
