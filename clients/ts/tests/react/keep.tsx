import {createRoot} from 'react-dom/client'

import {createClient} from '../../src/index.js'
import {ReplProvider, useTopic, type TopicOptions} from '../../src/react/index.js'

function OldestValue({topic, ...options}: TopicOptions & {topic: string}) {
  return <li>{String(useTopic(topic, options).messages[0]?.value)}</li>
}

Object.assign(globalThis, {
  start(url: string) {
    createRoot(document.body).render(
      <ReplProvider client={createClient({url})}>
        <OldestValue topic="whole" from="earliest" />
        <OldestValue topic="last" from={{last: 120}} />
        <OldestValue topic="limited" from="earliest" keep={100} />
        <OldestValue topic="recent" />
      </ReplProvider>,
    )
  },
})
