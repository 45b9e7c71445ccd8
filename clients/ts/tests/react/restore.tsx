import {StrictMode, useState} from 'react'
import {createRoot} from 'react-dom/client'

import {createClient, type Cursor} from '../../src/index.js'
import {ReplProvider, usePresence, useRows, useSubscription, useTopic, useTopics} from '../../src/react/index.js'
import {createSharedClient} from '../../src/shared/index.js'

declare function fetchRows(): Promise<{id: string}[]>

const valuesOf = ({messages}: {messages: readonly {value: unknown}[]}): string =>
  messages.map(({value}) => value).join()

/** Renders the state of all hooks as JSON, while they are ready. */
function Hooks({after}: {after: Cursor}) {
  const [events, setEvents] = useState<unknown[]>([])
  const plain = useSubscription('chat', ({value}) => setEvents((before) => [...before, value]))
  const recent = useTopic('chat')
  const fromNow = useTopic('chat', {from: 'now', ignoreGaps: true})
  const fromCursor = useTopic('chat', {from: {after}})
  const latest = useTopics({match: 'stock:*'}, {version: Number, initial: [{topic: 'stock:0', value: 0}]})
  const list = useRows('orders', {load: () => fetchRows()})
  const room = usePresence('room')
  if (![plain, recent, fromNow, fromCursor, latest, list, room].every(({isReady}) => isReady)) return null

  return JSON.stringify({
    events: events.join(),
    recent: valuesOf(recent),
    fromNow: valuesOf(fromNow),
    fromCursor: valuesOf(fromCursor),
    latest: valuesOf(latest),
    rows: list.rows.map(({id}) => id).join(),
    members: room.members.map(({id}) => id).join(),
    gaps: [plain, recent, latest].map(({gap}) => gap?.reason),
  })
}

Object.assign(globalThis, {
  async start(url: string, after: Cursor, isShared: boolean) {
    const options = {url, backoffMaxMs: 200}
    const client = isShared ? createSharedClient({...options, worker: false}) : createClient(options)
    // After a publish of its own, the client knows exactly which messages are older than `now`.
    await client.publish('visits', null)
    createRoot(document.body.appendChild(document.createElement('main'))).render(
      <StrictMode>
        <ReplProvider client={client}>
          <Hooks after={after} />
        </ReplProvider>
      </StrictMode>,
    )
  },
})
