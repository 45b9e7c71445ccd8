/** How often nodes exchange their load. */
const REFRESH_MS = 1_000

/** A state that takes longer than this to arrive counts as unknown. */
const STATE_TIMEOUT_MS = 3_000

const list = document.getElementById('nodes')
const status = document.getElementById('status')
const error = document.getElementById('error')

async function request(path, options) {
  const response = await fetch(path, options).catch(() => {
    throw new Error('The demo doesn’t respond.')
  })
  if (!response.ok) throw new Error(await response.text())
  return response.json()
}

async function post(path, body = {}) {
  error.textContent = ''
  await request(path, {method: 'POST', body: JSON.stringify(body)}).catch(({message}) => {
    error.textContent = `That failed. ${message}`
  })
  await refresh()
}

async function refresh() {
  try {
    const {nodes, leader} = await request('/state', {signal: AbortSignal.timeout(STATE_TIMEOUT_MS)})
    const items = nodes.map((node) => render(node, leader))
    for (const item of [...list.children]) {
      if (!items.includes(item)) item.remove()
    }
    status.textContent = ''
  } catch ({message}) {
    list.replaceChildren()
    status.textContent = `The state of the nodes is unknown. ${message}`
  }
}

function render({id, clientUrl, role, state, cpu, cores, connections, isLoaded, clients}, leader) {
  let item = document.getElementById(`node-${id}`)
  if (!item) {
    item = document.createElement('li')
    item.id = `node-${id}`
    item.innerHTML = `<h2></h2><p class="faint"></p><meter min="0" max="1" aria-label="Load"></meter>
      <p><span class="clients"></span> clients of this demo</p><button></button>`
    item.querySelector('button').addEventListener('click', ({target}) => {
      post('/load', {url: clientUrl, isLoaded: target.getAttribute('aria-pressed') !== 'true'})
    })
    list.append(item)
  }
  const load = cpu === undefined ? 'load unknown' : `${Math.round(cpu * 100)} % of ${cores} cores`
  item.querySelector('h2').textContent = `Node ${id}, ${id === leader ? 'leader' : role}`
  item.querySelector('.faint').textContent = `${clientUrl}: ${state}, ${load}, ${connections} connections`
  item.querySelector('meter').value = cpu ?? 0
  item.querySelector('.clients').textContent = clients
  const button = item.querySelector('button')
  button.textContent = isLoaded ? 'Remove load' : 'Add load'
  button.setAttribute('aria-pressed', String(isLoaded))
  return item
}

document.getElementById('connect').addEventListener('click', () => post('/connect', {count: 30}))
document.getElementById('disconnect').addEventListener('click', () => post('/disconnect'))
for (;;) {
  await refresh()
  await new Promise((resolve) => setTimeout(resolve, REFRESH_MS))
}
