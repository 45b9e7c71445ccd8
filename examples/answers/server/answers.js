import {randomUUID} from 'node:crypto'
import {Readable} from 'node:stream'

import {createClient} from '../../../clients/ts/dist/index.js'

const DAY_SECONDS = 24 * 3600

/** Default settings of the answers' topics. Each is created by its first message, and deleted a day after its last. */
const TOPIC_POLICY = {
  autoCreate: true,
  expireAfterSeconds: DAY_SECONDS,
  // Enough that no part of an answer expires before the rest.
  retention: {maxMessages: 100_000, maxAgeSeconds: 2 * DAY_SECONDS},
}

/** Characters to buffer before applying backpressure to the model. They fit into one message. */
const BUFFER_MAX = 8_000

/** Publishes the answers of a model, each to a topic of its own. */
export class Answers {
  #client
  #model

  /** @param {(question: string) => AsyncIterable<string>} model */
  constructor(brokers, model) {
    this.#client = createClient({url: brokers})
    this.#model = model
  }

  /** Sets the topic policy. */
  async prepare(options) {
    const path = `/policies/${encodeURIComponent('answers:*')}`
    const headers = {'Content-Type': 'application/json'}
    await this.#client.request({method: 'PUT', path, headers, body: JSON.stringify(TOPIC_POLICY), ...options})
  }

  /** Starts an answer, and returns its id as soon as the question is stored. */
  async ask(question) {
    const id = randomUUID()
    const topic = `answers:${id}`
    // `patienceMs` is how long to retry.
    await this.#client.publish(topic, {question}, {patienceMs: 10_000})
    this.#write(topic, question).catch((error) => console.error(`can't finish ${topic}:`, error))
    return id
  }

  async #write(topic, question) {
    let failed
    const model = this.#model
    async function* tokens() {
      try {
        yield* model(question)
      } catch (error) {
        console.error(error)
        failed = true
      }
    }
    // The stream concatenates the tokens that arrive while a publish is in flight.
    const pieces = Readable.from(tokens(), {objectMode: false, encoding: 'utf8', highWaterMark: BUFFER_MAX})
    for await (const text of pieces) await this.#client.publish(topic, {text})
    await this.#client.publish(topic, {failed}, {end: true}) // The final message: it closes the topic.
  }

  close() {
    this.#client.close()
  }
}
