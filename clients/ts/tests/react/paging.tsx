import {startTransition, StrictMode, useState} from 'react'
import {createRoot} from 'react-dom/client'

import {createClient} from '../../src/index.js'
import {ReplProvider, useConnection, useRows} from '../../src/react/index.js'

const TABLE = [{id: 1}, {id: 2}, {id: 3}]

/** The limit of each load. */
const limits: number[] = []

function Orders() {
  const [limit, setLimit] = useState(1)
  const {rows, reload} = useRows('orders', {
    load() {
      limits.push(limit)
      return TABLE.slice(-limit)
    },
  })

  // A transition renders in a later task, so a load that began at once would have the old limit.
  const loadOlder = (): void =>
    startTransition(() => {
      setLimit(3)
      reload?.()
    })

  return (
    <>
      <p>{useConnection().kind}</p>
      <button onClick={loadOlder}>Load older</button>
      {rows.map(({id}) => (
        <li key={id}>{id}</li>
      ))}
    </>
  )
}

Object.assign(globalThis, {
  limits,
  start(url: string) {
    createRoot(document.body).render(
      <StrictMode>
        <ReplProvider client={createClient({url})}>
          <Orders />
        </ReplProvider>
      </StrictMode>,
    )
  },
})
