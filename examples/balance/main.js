import {createReadStream} from 'node:fs'
import {createServer} from 'node:http'
import {json} from 'node:stream/consumers'

import {Demo} from './demo.js'

const {PORT = '8081', BROKERS = 'http://127.0.0.1:7375'} = process.env

const FILES = {
  '/': ['index.html', 'text/html; charset=utf-8'],
  '/main.js': ['main.js', 'text/javascript; charset=utf-8'],
  '/style.css': ['style.css', 'text/css; charset=utf-8'],
}

const demo = new Demo(BROKERS.split(','))
const actions = {
  '/load': ({url, isLoaded}) => demo.load(url, isLoaded),
  '/connect': ({count}) => demo.connect(Math.min(count, 100)),
  '/disconnect': () => demo.disconnect(),
}

async function respond(request, response) {
  const [path] = request.url.split('?')
  const [file, type] = FILES[path] ?? []
  if (file) {
    response.writeHead(200, {'Content-Type': type})
    return createReadStream(new URL(`page/${file}`, import.meta.url)).pipe(response)
  }
  let body = {}
  // `patienceMs` is how long to retry.
  if (request.method === 'GET' && path === '/state') body = await demo.state({patienceMs: 1_000})
  else if (request.method === 'POST' && actions[path]) await actions[path](await json(request))
  else response.statusCode = 404
  response.setHeader('Content-Type', 'application/json')
  response.end(JSON.stringify(body))
}

const server = createServer((request, response) => {
  respond(request, response).catch(({message}) => response.writeHead(502).end(message))
})
await demo.prepare({patienceMs: 60_000})
server.listen(Number(PORT), '127.0.0.1', () => console.log(`the demo is at http://localhost:${server.address().port}/`))
