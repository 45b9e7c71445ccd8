import {readFile} from 'node:fs/promises'
import {createServer} from 'node:http'
import {pipeline, Readable} from 'node:stream'

const QUESTION_MAX = 1_000
const BODY_MAX = 8_000

const JAVASCRIPT = 'text/javascript; charset=utf-8'

const FILES = {
  '/': ['../page/index.html', 'text/html; charset=utf-8'],
  '/main.js': ['../page/main.js', JAVASCRIPT],
  '/style.css': ['../page/style.css', 'text/css; charset=utf-8'],
}

/** Modules of the broker's client. */
const CLIENT = /^\/client\/([\w/-]+\.js)$/

/** A run's id, and the route that stops it. */
const RUN = /^\/answers\/([\w-]{1,64})(\/stop)?$/

const CSP = `default-src 'self'; frame-ancestors 'none'; base-uri 'none'`

/** The server of the example: serves the page, and starts, relays and stops answers. */
export function createApp(answers) {
  async function respond(request, response) {
    const [path] = request.url.split('?')
    const [, id, stop] = RUN.exec(path) ?? []
    if (!id) return sendFile(response, path)

    const user = 'demo' // YOUR SIGN-IN: get the user's id, or respond with 401.
    if (request.method === 'POST' && stop) {
      await answers.stop(user, id)
      return response.writeHead(204).end()
    }
    if (request.method === 'POST') {
      const question = await readQuestion(request)
      if (!question) return response.writeHead(400).end(`Send a question with up to ${QUESTION_MAX} characters, as JSON.`)
      await answers.start(user, id, question)
    }

    const {status, headers, body} = await answers.read(user, id, request.headers['last-event-id'])
    response.writeHead(status, Object.fromEntries(headers))
    // A broken connection needs no handling: the run continues, and the page reconnects.
    pipeline(Readable.fromWeb(body), response, () => {})
  }

  return createServer((request, response) => {
    respond(request, response).catch((error) => {
      console.error(error)
      response.writeHead(500).end()
    })
  })
}

/** Returns nothing if there is no valid question. Pages of other origins can't send this content type (CORS). */
async function readQuestion(request) {
  if (request.headers['content-type'] !== 'application/json') return undefined
  let body = ''
  for await (const piece of request.setEncoding('utf8')) {
    body += piece
    if (body.length > BODY_MAX) return undefined
  }
  try {
    const {question} = Object(JSON.parse(body))
    return typeof question === 'string' && question.length <= QUESTION_MAX ? question.trim() : undefined
  } catch {
    return undefined
  }
}

async function sendFile(response, path) {
  const [, module] = CLIENT.exec(path) ?? []
  const [file, type] = module ? [`../../../clients/ts/dist/${module}`, JAVASCRIPT] : (FILES[path] ?? [])
  const content = file && (await readFile(new URL(file, import.meta.url)).catch(() => undefined))
  if (!content) return response.writeHead(404).end('Page not found.')
  response.writeHead(200, {'Content-Type': type, 'Cache-Control': 'no-cache', 'Content-Security-Policy': CSP})
  response.end(content)
}
