import {createRoot} from 'react-dom/client'

import {createClient} from '../../src/index.js'
import {ReplProvider, useConnection, useRows} from '../../src/react/index.js'

const TABLE = [
  {id: 1, version: 2, state: 'done'},
  {id: 2, version: 1, state: 'queued'},
]

function Jobs() {
  const {rows} = useRows('jobs', {load: () => TABLE, version: (job) => job.version})
  const {kind} = useConnection()
  return kind === 'live' && rows.map(({id, state}) => <li key={id}>{state}</li>)
}

Object.assign(globalThis, {
  start(url: string) {
    createRoot(document.body).render(
      <ReplProvider client={createClient({url})}>
        <Jobs />
      </ReplProvider>,
    )
  },
})
