import {createClient} from '/client/index.js'

const STATES = {
  writing: 'Writing…',
  complete: 'Complete',
  failed: 'The model failed. This is all that it wrote.',
  idle: 'The server stopped writing. This is all that it wrote.',
  missing: 'There is no such answer. Answers are kept for a day.',
}

const byId = (id) => document.getElementById(id)

let subscription

/** Shows the answer whose id is in the URL: the text so far, and then each piece as it comes. */
function open() {
  subscription?.unsubscribe()
  const id = location.hash.slice(1)
  byId('answer').hidden = !id
  byId('question').textContent = ''
  byId('text').textContent = ''
  if (!id) return
  show('writing')
  subscription = client.subscribe(`answers:${id}`, receive, {
    from: 'earliest',
    onGap: () => byId('text').append(' […] '), // Marks missed messages.
  })
  // Rejects if another answer is opened first.
  subscription.ready.then(
    () => byId('question').textContent || show('missing'),
    () => {},
  )
}

/** Handles a message: the question, a piece of the answer, or its end. */
function receive({type, value, end, headers}) {
  if (type === 'question') byId('question').textContent = value
  else if (end) show(headers['repl.end'] ?? 'complete')
  else byId('text').append(value)
}

function show(state) {
  byId('answer').dataset.state = state
  byId('state').textContent = STATES[state]
  // Screen readers wait for the whole text.
  byId('text').setAttribute('aria-busy', String(state === 'writing'))
}

async function ask(question) {
  const headers = {'Content-Type': 'application/json'}
  const response = await fetch('/questions', {method: 'POST', headers, body: JSON.stringify({question})})
  return response.json()
}

byId('ask').addEventListener('submit', async (event) => {
  event.preventDefault()
  const form = event.target
  const {id, error = ''} = await ask(form.question.value).catch(({message}) => ({error: message}))
  byId('error-message').textContent = error
  if (!id) return
  form.reset()
  location.hash = id
})

const client = createClient({
  async url() {
    const response = await fetch('/brokers')
    if (!response.ok) throw new Error(`/brokers: ${response.status}`)
    return response.json()
  },
})
client.onState(({kind, url}) => {
  byId('connection').textContent = url ? `connected to ${url}` : kind === 'idle' ? '' : 'connecting…'
})
addEventListener('hashchange', open)
open()
