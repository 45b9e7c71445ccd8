import {setTimeout as pause} from 'node:timers/promises'

/** Time between two tokens: the speed of a large model. */
const TOKEN_MS = 40

const TEXT = `No model has written this. It is a fixed text, which comes token by token at the speed of a real one, \
so that you can see what happens to an answer on its way to you.

The server publishes every piece to a topic, and a majority of the nodes has it on disk before a page sees it. The \
page reads that topic through the server, and the last message says that nothing more will come.

So try to lose it. Reload the page: the answer is here again, and goes on. Open the page in a second tab: it shows \
the same. Kill a node, by pressing its number in the terminal: the answer continues where it was.

Or press Stop, in any of the tabs. That aborts the request to the model, so you don’t pay for words that nobody reads.`

/**
 * Answers a question: yields text as it comes. Replace this by your provider's client. With OpenAI's, for example:
 *
 *     const stream = await openai.responses.create({model: '…', input: question, stream: true}, {signal})
 *     for await (const {type, delta} of stream) if (type === 'response.output_text.delta') yield delta
 *
 * @param {string} question
 * @param {AbortSignal} signal Aborts when the user presses Stop.
 */
export async function* answer(question, signal) {
  for (const token of TEXT.match(/\s*\S{1,6}/g)) {
    await pause(TOKEN_MS, undefined, {signal})
    yield token
  }
}
