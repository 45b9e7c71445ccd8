import {createHub, type Hub} from './hub.js'
import type {ToHub} from './protocol.js'

/** The global scope of the shared worker that owns the stream of all tabs. The DOM library doesn't declare it. */
const scope = globalThis as unknown as {onconnect: (event: MessageEvent) => void}

const ports = new Map<string, MessagePort>()
/** The hub, which serves the subscriptions of all tabs from one stream. */
const hub: Hub = createHub(
  (tab, message) => ports.get(tab)?.postMessage(message),
  (tab) => ports.delete(tab),
)

scope.onconnect = ({ports: [port]}) => {
  if (!port) return
  port.onmessage = ({data}: MessageEvent<{from: string; message: ToHub}>) => {
    ports.set(data.from, port)
    hub.receive(data.from, data.message)
  }
}
