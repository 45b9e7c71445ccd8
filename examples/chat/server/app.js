import {createReadStream, statSync} from 'node:fs'
import {createServer} from 'node:http'
import {extname, normalize} from 'node:path'
import {fileURLToPath} from 'node:url'

const COOKIE = 'chat_session'

const SESSION_SECONDS = 7 * 24 * 3600

/** How long a page's token is valid. */
const TOKEN_SECONDS = 600

/** Names are parts of topics, so they can't contain `:` or `*`. */
const NAME = /^[\p{L}\p{N}][\p{L}\p{N}._-]{0,31}$/u

const PASSWORD_MIN = 8
const BODY_BYTES_MAX = 32 * 1024

const TYPES = {
  '.html': 'text/html; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.svg': 'image/svg+xml',
}

/** Folders of static files, by path. */
const FOLDERS = {
  '/client/': fileURLToPath(new URL('../../../clients/ts/dist/', import.meta.url)),
  '/': fileURLToPath(new URL('../page/', import.meta.url)),
}

/** An error response: a status and a message. */
class HttpError extends Error {
  constructor(status, message) {
    super(message)
    this.status = status
  }
}

/**
 * The chat's server: serves the page, signs users in, and creates rooms. It stores only accounts; messages
 * and presence are in the broker.
 */
export function createApp({accounts, tokens, broker, brokers, isSecure = false}) {
  const routes = {
    'POST /sign-up': async ({body}) => {
      const {name, password} = credentials(body)
      if (!(await accounts.create(name, password))) throw new HttpError(409, 'This name is taken.')
      return signedIn(name)
    },
    'POST /sign-in': async ({body}) => {
      const {name, password} = credentials(body)
      if (!(await accounts.verify(name, password))) throw new HttpError(401, 'Wrong name or password.')
      return signedIn(name)
    },
    'POST /sign-out': async ({user}) => {
      // Not awaited, so that users can sign out while the broker is down. It is retried until the tokens have expired.
      if (user) broker.revokeTokens(user, {patienceMs: TOKEN_SECONDS * 1000}).catch(console.error)
      return {cookie: cookie('', 0)}
    },
    'GET /session': async ({user}) => ({body: {user, brokers}}),
    'GET /token': async ({user, query}) => {
      // A tab that has missed a change of user must not continue as the new one.
      if (query.get('user') !== user) throw new HttpError(401, 'Another user has signed in.')
      return {body: {token: await pageToken(user)}}
    },
    'GET /people': async () => ({body: {people: accounts.names()}}),
    'POST /rooms': async ({body}) => {
      await broker.createRoom(validName(body.room))
      return {status: 201}
    },
  }
  const publicRoutes = new Set(['POST /sign-up', 'POST /sign-in', 'POST /sign-out'])

  async function signedIn(name) {
    return {cookie: cookie(await tokens.forSession(name, SESSION_SECONDS), SESSION_SECONDS)}
  }

  function cookie(value, seconds) {
    return `${COOKIE}=${value}; Path=/; HttpOnly; SameSite=Strict; Max-Age=${seconds}${isSecure ? '; Secure' : ''}`
  }

  /** The user of the session cookie. Tokens for the broker are not accepted. */
  async function userOf(request) {
    const cookies = (request.headers.cookie ?? '').split('; ')
    const found = cookies.find((cookie) => cookie.startsWith(`${COOKIE}=`))
    const user = found && (await tokens.userOf(found.slice(COOKIE.length + 1)))
    return accounts.has(user) ? user : undefined
  }

  async function respond(request, response) {
    const {pathname, searchParams: query} = new URL(request.url, 'http://localhost')
    const route = `${request.method} ${pathname}`
    const handler = routes[route]
    if (!handler) return sendFile(request, response, pathname)
    const user = await userOf(request)
    if (!user && !publicRoutes.has(route)) throw new HttpError(401, 'Sign in first.')
    const {status = 200, body = {}, cookie} = await handler({user, query, body: await readJson(request)})
    if (cookie) response.setHeader('Set-Cookie', cookie)
    sendJson(response, status, body)
  }

  return createServer((request, response) => {
    response.setHeader('X-Content-Type-Options', 'nosniff')
    respond(request, response).catch((error) => {
      // The client is gone.
      if (response.destroyed) return
      const status = error.status ?? 502
      if (status === 502) console.error(error)
      sendJson(response, status, {error: status === 502 ? 'The broker can’t be reached.' : error.message})
    })
  })

  /** The rights of a page: to use rooms and typing notices, to read the user's own inbox, and to watch presence. */
  function pageToken(user) {
    const topics = ['room:*', 'typing:*']
    const rights = {publish: topics, subscribe: [...topics, `inbox:${user}`], presence: '*'}
    return tokens.forBroker({subject: user, expiresIn: TOKEN_SECONDS, ...rights})
  }

  function sendFile(request, response, path) {
    const base = Object.keys(FOLDERS).find((base) => path.startsWith(base))
    const rest = normalize(`/${path.slice(base.length)}`)
    const file = FOLDERS[base] + (rest === '/' ? 'index.html' : rest.slice(1))
    const type = TYPES[extname(file)]
    const exists = type && statSync(file, {throwIfNoEntry: false})?.isFile()
    if (!exists || request.method !== 'GET') throw new HttpError(404, 'Page not found.')
    const policy = `default-src 'self'; connect-src 'self' http: https:; frame-ancestors 'none'; base-uri 'none'`
    response.writeHead(200, {'Content-Type': type, 'Cache-Control': 'no-cache', 'Content-Security-Policy': policy})
    createReadStream(file).pipe(response)
  }
}

function credentials({name, password}) {
  if (typeof password !== 'string' || password.length < PASSWORD_MIN) {
    throw new HttpError(400, `A password needs at least ${PASSWORD_MIN} characters.`)
  }
  return {name: validName(name), password}
}

function validName(name) {
  if (typeof name === 'string' && NAME.test(name)) return name
  throw new HttpError(400, 'A name has up to 32 letters, digits, dots, hyphens and underscores.')
}

/** Parses the JSON body. Requiring this content type also keeps pages of other origins out (CORS). */
async function readJson(request) {
  if (request.method === 'GET') return {}
  if (request.headers['content-type'] !== 'application/json') throw new HttpError(415, 'Send JSON.')
  let text = ''
  for await (const chunk of request.setEncoding('utf8')) {
    text += chunk
    if (text.length > BODY_BYTES_MAX) throw new HttpError(413, 'The request is too large.')
  }
  try {
    return Object(JSON.parse(text))
  } catch {
    throw new HttpError(400, 'The request is not JSON.')
  }
}

function sendJson(response, status, body) {
  response.writeHead(status, {'Content-Type': 'application/json', 'Cache-Control': 'no-store'})
  response.end(JSON.stringify(body))
}
