// `useChat` without the broker. With it, the page is that of the guide.
import * as ai from 'ai'
import {createElement} from 'react'
import {createRoot} from 'react-dom/client'

import {useChat} from './ai-sdk-react.js'

function Chat() {
  const chat = useChat({
    transport: new ai.DefaultChatTransport({api: '/direct'}),
    sendAutomaticallyWhen: (state) =>
      ai.lastAssistantMessageIsCompleteWithApprovalResponses(state) || ai.lastAssistantMessageIsCompleteWithToolCalls(state),
    onToolCall({toolCall: {toolName: tool, toolCallId}}) {
      if (tool === 'askCity') chat.addToolOutput({tool, toolCallId, output: prompt('City')})
    },
  })
}

createRoot(document.querySelector('main')).render(createElement(Chat))
