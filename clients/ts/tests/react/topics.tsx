import {StrictMode, useState} from 'react'
import {createRoot} from 'react-dom/client'

import {createClient} from '../../src/index.js'
import {ReplProvider, useTopics, type InitialOptions} from '../../src/react/index.js'

interface Order {
  readonly version: number
  readonly state: string
}

interface Props {
  readonly match: string
  readonly options: Omit<InitialOptions<Order>, 'version'>
}

/** The number of messages in each list that was rendered. */
const rendered: number[] = []

function Orders({match, options}: Props) {
  const version = ({version}: Order): number => version
  const {messages, byTopic, isReady, gap} = useTopics<Record<string, Order>>({match}, {...options, version})
  if (rendered.at(-1) !== messages.length) rendered.push(messages.length)
  return (
    <section>
      <ol>
        {messages.map(({topic, value}) => (
          <li key={topic}>{`${topic} ${value.state}`}</li>
        ))}
      </ol>
      <p id="ready">{String(isReady)}</p>
      <p id="gap">{gap?.reason}</p>
      <p id="first">{byTopic.get('orders:1')?.value.state}</p>
    </section>
  )
}

function App(props: Props) {
  const [match, setMatch] = useState<string | undefined>(props.match)
  Object.assign(globalThis, {setMatch})
  return match && <Orders {...props} match={match} />
}

/** Connects to the broker at `url`, and renders the orders that match a pattern. */
Object.assign(globalThis, {
  rendered,
  start(url: string, options: Props['options'] = {initial: []}) {
    createRoot(document.body).render(
      <StrictMode>
        <ReplProvider client={createClient({url})}>
          <App match="orders:*" options={options} />
        </ReplProvider>
      </StrictMode>,
    )
  },
})
