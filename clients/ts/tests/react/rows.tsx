import {StrictMode, useState} from 'react'
import {createRoot} from 'react-dom/client'

import {createClient, refreshToken} from '../../src/index.js'
import {ReplProvider, useRows, useSubscription} from '../../src/react/index.js'

declare function fetchToken(): Promise<string>
declare function fetchRows(): Promise<{name: string}[] | false>

function Orders() {
  const {rows, isReady, loadError, error} = useRows('orders', {
    load: async () => (await fetchRows()) || Promise.reject(new Error('no database')),
    key: ({name}) => name,
    initial: [{name: 'initial'}],
  })
  return (
    <>
      <ol>
        {rows.map(({name}) => (
          <li key={name}>{name}</li>
        ))}
      </ol>
      <p id="orders">{error?.code ?? (loadError as Error | undefined)?.toString() ?? (isReady && 'ready')}</p>
    </>
  )
}

function Bell() {
  const [rings, setRings] = useState(0)
  // Only the callback of the latest render counts right.
  const {isReady, error} = useSubscription('bell', () => setRings(rings + 1))
  return (
    <>
      <p id="rings">{rings}</p>
      <p id="bell">{error?.code ?? (isReady && 'ready')}</p>
    </>
  )
}

Object.assign(globalThis, {
  start(url: string) {
    const client = createClient({url, token: () => fetchToken()})
    Object.assign(globalThis, {refresh: () => refreshToken(client)})
    createRoot(document.body).render(
      <StrictMode>
        <ReplProvider client={client}>
          <Orders />
          <Bell />
        </ReplProvider>
      </StrictMode>,
    )
  },
})
