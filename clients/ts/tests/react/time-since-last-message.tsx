import {createRoot} from 'react-dom/client'

import {createClient} from '../../src/index.js'
import {ReplProvider, useNow, useTopic} from '../../src/react/index.js'
import {createSharedClient} from '../../src/shared/index.js'

function TimeSinceLastMessage() {
  const last = useTopic('answer').messages.at(-1)
  const now = useNow()
  return <p id="seconds">{last && Math.floor((now - Date.parse(last.createdAt)) / 1_000)}</p>
}

/** Shows the time since the last message. */
Object.assign(globalThis, {
  start(url: string, isShared: boolean) {
    const client = isShared ? createSharedClient({url, worker: false}) : createClient({url})
    createRoot(document.body).render(
      <ReplProvider client={client}>
        <TimeSinceLastMessage />
      </ReplProvider>,
    )
  },
})
