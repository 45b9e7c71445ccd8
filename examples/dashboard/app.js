import {createReadStream, readdirSync} from 'node:fs'
import {createServer} from 'node:http'
import {extname} from 'node:path'

const TYPES = {
  '.html': 'text/html; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
}

/** The page, and the client that it imports: files by path. */
const FILES = new Map([...filesOf('/', 'page/'), ...filesOf('/client/', '../../clients/ts/dist/')])

/** The shop's server: serves the page, the brokers' URLs, and the orders in the database. */
export function createApp({database, brokers}) {
  const routes = {'/brokers': () => brokers, '/orders': () => database.orders()}
  return createServer(({url}, response) => {
    const [path] = url.split('?')
    const file = FILES.get(path === '/' ? '/index.html' : path)
    response.setHeader('Cache-Control', 'no-store')
    response.setHeader('Content-Type', file ? TYPES[extname(file.pathname)] : 'application/json')
    if (file) createReadStream(file).pipe(response)
    else if (routes[path]) response.end(JSON.stringify(routes[path]()))
    else response.writeHead(404).end('{}')
  })
}

function filesOf(path, folder) {
  const base = new URL(folder, import.meta.url)
  const names = readdirSync(base, {recursive: true}).filter((name) => TYPES[extname(name)])
  return names.map((name) => [path + name, new URL(name, base)])
}
