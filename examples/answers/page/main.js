import {createRuns} from '/client/fetch/index.js'

/** What the page says while an answer may still grow. */
const OPEN_STATES = {
  asking: 'Asking…',
  writing: 'Writing…',
  silent: 'Waiting for the server…',
}

const STATES = {
  ...OPEN_STATES,
  complete: 'Complete',
  stopped: 'Stopped',
  failed: 'The model failed. This is all that it wrote.',
  idle: 'The server stopped writing. This is all that it wrote.',
  lost: 'This answer is lost. Please ask again.',
  unsent: 'The question could not be sent. Please try again.',
  disconnected: 'The answer can’t be loaded. Reload the page to continue.',
}

/** The client reconnects without telling the page, so only silence shows an outage. */
const SILENCE_MS = 3_000

const byId = (id) => document.getElementById(id)
const input = byId('input')

const user = 'demo' // YOUR SIGN-IN: the id of the user who is signed in.
// With `localStorage`, a new tab finds the last run too.
const runs = createRuns('/answers', {user, storage: localStorage})

let silence

function show(state) {
  const isOpen = state in OPEN_STATES
  clearTimeout(silence)
  if (isOpen) silence = setTimeout(show, SILENCE_MS, 'silent')
  if (byId('answer').dataset.state === state) return

  byId('answer').dataset.state = state
  byId('state').textContent = STATES[state]
  byId('ask').disabled = isOpen
  byId('stop').hidden = !isOpen
  // Screen readers wait for the whole text.
  byId('text').ariaBusy = isOpen
}

/** Starts a run, and returns its response. Within `rejoin`, the same request only reads the last run. */
async function request(question) {
  byId('answer').hidden = false
  byId('question').textContent = question
  byId('text').textContent = ''
  byId('error-message').textContent = ''
  show('asking')

  const headers = {'Content-Type': 'application/json'}
  const response = await runs.fetch('/answers', {method: 'POST', headers, body: JSON.stringify({question})})
  if (!response.ok) throw new Error(`status ${response.status}`)
  return response
}

/** Shows a run's events: the text so far, each piece as it comes, and how the run has ended. */
async function read(response) {
  let ending = 'complete'
  for await (const {text, stopped, error} of eventsOf(response)) {
    if (error) ending = error.reason in STATES ? error.reason : 'lost'
    else if (stopped) ending = 'stopped'
    else byId('text').append(text)
    show('writing')
  }
  show(ending)
}

/** Yields the data of Server-Sent Events, which is one line of JSON in each. An LLM framework has its own reader. */
async function* eventsOf(response) {
  let rest = ''
  for await (const text of response.body.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split('\n')
    rest = lines.pop()
    for (const line of lines) {
      if (line.startsWith('data: ')) yield JSON.parse(line.slice('data: '.length))
    }
  }
}

function showReadError(error) {
  console.error(error)
  show(error.code === 'run-lost' ? 'lost' : 'disconnected')
}

document.querySelector('form').addEventListener('submit', async (event) => {
  event.preventDefault()
  const question = input.value
  try {
    const response = await request(question)
    if (input.value === question) input.value = ''
    read(response).catch(showReadError)
  } catch (error) {
    console.error(error)
    show('unsent')
  }
})

byId('stop').addEventListener('click', () => {
  byId('error-message').textContent = ''
  runs.stop().catch(() => (byId('error-message').textContent = 'The answer could not be stopped. Please try again.'))
})

runs.rejoin(({question}) => request(question).then(read)).catch(showReadError)
