import {createReadStream, readdirSync} from 'node:fs'
import {createServer} from 'node:http'
import {extname} from 'node:path'
import {json} from 'node:stream/consumers'

import {CHANNELS} from './people.js'

const TYPES = {
  '.html': 'text/html; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
}

/** Files by URL path. The client is served at its path in this repository, where `sharding.js` imports it from. */
const FILES = new Map([
  ...filesOf('/', 'page/'),
  ...filesOf('/clients/ts/dist/', '../../clients/ts/dist/'),
  ['/sharding.js', new URL('sharding.js', import.meta.url)],
])

/** Serves the page, the list of clusters, and the actions of the page's buttons. */
export function createApp(demo) {
  const actions = {
    '/add': () => demo.add(),
    '/leave': ({name}) => demo.leave(requireCluster(name)),
    '/kill': ({name}) => demo.kill(requireCluster(name)),
    '/start': ({name}) => demo.start(requireCluster(name)),
  }

  function requireCluster(name) {
    if (!demo.client.clients.has(name)) throw new Error('There is no such cluster.')
    return name
  }

  async function respond(request, response) {
    const {pathname: path} = new URL(request.url, 'http://localhost')
    const file = FILES.get(path === '/' ? '/index.html' : path)
    response.setHeader('Cache-Control', 'no-store')
    response.setHeader('Content-Type', file ? TYPES[extname(file.pathname)] : 'application/json')
    if (file) return createReadStream(file).pipe(response)
    if (request.method === 'POST' && actions[path]) await actions[path](await readJson(request))
    else if (path !== '/chat') response.statusCode = 404
    response.end(JSON.stringify({clusterList: demo.client.clusterList, channels: CHANNELS}))
  }

  return createServer((request, response) => {
    respond(request, response).catch(({message}) => response.writeHead(502).end(message))
  })
}

/** Pages of other origins can't send this content type (CORS). */
async function readJson(request) {
  if (request.headers['content-type'] !== 'application/json') throw new Error('This takes JSON only.')
  return json(request)
}

function filesOf(path, folder) {
  const base = new URL(folder, import.meta.url)
  const names = readdirSync(base, {recursive: true}).filter((name) => TYPES[extname(name)])
  return names.map((name) => [path + name, new URL(name, base)])
}
