// The package `@ai-sdk/react`, whose `useChat` also gives the test its driver.
import * as react from '@ai-sdk/react'

export function useChat(options) {
  const chat = react.useChat(options)
  const approval = chat.messages.at(-1)?.parts.find(({state}) => state === 'approval-requested')?.approval
  window.driver = {
    ask: (text) => chat.sendMessage({text}),
    approve: (approved) => chat.addToolApprovalResponse({id: approval.id, approved}),
    regenerate: () => chat.regenerate(),
    stop: () => [...document.querySelectorAll('button')].find(({textContent}) => textContent === 'Stop').click(),
    view: () => ({
      messages: chat.messages,
      isBusy: chat.status === 'submitted' || chat.status === 'streaming',
      asksApproval: !!approval,
      error: chat.error?.message,
    }),
  }
  return chat
}
