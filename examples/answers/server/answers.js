import {createClient} from '../../../clients/ts/dist/index.js'
import {runOf, setPolicy} from '../../../clients/ts/dist/server/index.js'

/** Default settings of the answers' topics. Each is created by its first message, and deleted after an idle hour. */
const TOPIC_POLICY = {
  autoCreate: true,
  // If this server dies, the cluster ends its answers.
  endAfterSeconds: 120,
  expireAfterSeconds: 3600,
  // Enough that no part of an answer expires before the rest.
  retention: {maxMessages: 100_000},
}

/** The answers of a model. Each is a run, with a topic of its own. */
export class Answers {
  #client
  #model

  /** @param {(question: string, signal: AbortSignal) => AsyncIterable<string>} model */
  constructor(brokers, model) {
    this.#client = createClient({url: brokers})
    this.#model = model
  }

  /** Sets the topic policy. */
  async prepare(options) {
    await setPolicy(this.#client, 'answers:*', TOPIC_POLICY, options)
  }

  /** Asks the model in the background, unless this run was already started or stopped. */
  async start(user, id, question) {
    await runOf(this.#client, user, id).start((signal) => this.#events(question, signal))
  }

  /** Returns a `Response` with the run's events after the one that has the id `after`, or with all of them. */
  read(user, id, after) {
    return runOf(this.#client, user, id).response({after})
  }

  /** Aborts the model's signal, on whichever server it runs, and tells all readers. */
  stop(user, id) {
    return runOf(this.#client, user, id).stop({stopped: true})
  }

  close() {
    this.#client.close()
  }

  async *#events(question, signal) {
    for await (const text of this.#model(question, signal)) yield {text}
  }
}
