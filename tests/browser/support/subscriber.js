import {connect} from 'node:net'

/** Enough for an event's fields before its data, and for the response's headers before the first event. */
const HEAD_BYTES = 1_000

/** A minimal subscriber on a socket, so that a test can open a thousand. */
export class Subscriber {
  /** Whether past messages have arrived. */
  isReady = false
  /** The ids of received messages, in order. */
  ids = []
  /** The broker's reports of missed messages. */
  gaps = []
  #head
  #rest = Buffer.alloc(0)
  #isClosed = false

  constructor(t, node, path, lastEventId) {
    const resume = lastEventId ? `Last-Event-ID: ${lastEventId}\r\n` : ''
    this.#head = `GET ${path} HTTP/1.1\r\nHost: localhost\r\n${resume}\r\n`
    this.#open(node)
    t.after(() => {
      this.#isClosed = true
      this.socket.destroy()
    })
  }

  #open(node) {
    this.socket = connect(node.port, '127.0.0.1', () => this.socket.write(this.#head))
    this.socket.on('data', (bytes) => this.#onData(bytes))
    // Tests that wait for events report what is missing.
    this.socket.on('error', () => {})
    // Reconnects if the node was not ready, as an EventSource does.
    this.socket.on('close', () => this.isReady || this.#isClosed || this.#open(node))
  }

  #onData(bytes) {
    this.#rest = this.#rest.length > 0 ? Buffer.concat([this.#rest, bytes]) : bytes
    let start = 0
    for (let end; (end = this.#rest.indexOf('\n\n', start)) >= 0; start = end + 2) {
      // The response's headers or the size of a chunk may precede an event. Chunks end between events.
      const head = this.#rest.latin1Slice(start, Math.min(end, start + HEAD_BYTES))
      if (!/^event: repl\./m.test(head)) this.ids.push(/^id: (.+)$/m.exec(head)[1])
      else if (/^event: repl\.ready$/m.test(head)) this.isReady = true
      else if (/^event: repl\.gap$/m.test(head)) this.gaps.push(parseGap(this.#rest.latin1Slice(start, end)))
    }
    this.#rest = this.#rest.subarray(start)
  }
}

function parseGap(block) {
  const {reason, topics} = JSON.parse(/^data: (.+)$/m.exec(block)[1])
  return {reason, topics}
}
