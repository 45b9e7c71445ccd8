/** How often nodes exchange their load. */
const REFRESH_MS = 1_000

const list = document.getElementById('nodes')
const error = document.getElementById('error')

async function post(path, body = {}) {
  error.textContent = ''
  const response = await fetch(path, {method: 'POST', body: JSON.stringify(body)})
  if (!response.ok) error.textContent = await response.text()
  await refresh()
}

async function refresh() {
  const response = await fetch('/state')
  if (!response.ok) return
  const {nodes, leader} = await response.json()
  for (const node of nodes) render(node, leader)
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
}

document.getElementById('connect').addEventListener('click', () => post('/connect', {count: 30}))
document.getElementById('disconnect').addEventListener('click', () => post('/disconnect'))
refresh()
setInterval(() => refresh().catch(() => {}), REFRESH_MS)
