import {randomUUID} from 'node:crypto'

import {createClient, pipe} from '../../../clients/ts/dist/index.js'
import {setPolicy} from '../../../clients/ts/dist/server/index.js'

const DAY_SECONDS = 24 * 3600

/** Default settings of the answers' topics. Each is created by its first message, and deleted a day after its last. */
const TOPIC_POLICY = {
  autoCreate: true,
  // If this server dies, the cluster ends its answers. It must exceed the longest pause of the model.
  endAfterSeconds: 120,
  expireAfterSeconds: DAY_SECONDS,
  // Enough that no part of an answer expires before the rest.
  retention: {maxMessages: 100_000, maxAgeSeconds: 2 * DAY_SECONDS},
}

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
    await setPolicy(this.#client, 'answers:*', TOPIC_POLICY, options)
  }

  /** Starts an answer, and returns its id as soon as the question is stored. */
  async ask(question) {
    const id = randomUUID()
    const topic = `answers:${id}`
    // `patienceMs` is how long to retry.
    await this.#client.publish(topic, question, {type: 'question', patienceMs: 10_000})
    pipe(this.#client, topic, this.#model(question)).catch((error) => console.error(`can't finish ${topic}:`, error))
    return id
  }

  close() {
    this.#client.close()
  }
}
