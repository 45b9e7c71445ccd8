import {readFile} from 'node:fs/promises'
import {createServer} from 'node:http'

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

const CSP = `default-src 'self'; connect-src 'self' http: https:; frame-ancestors 'none'; base-uri 'none'`

/** The server of the example: serves the page, and takes questions. Pages read the answers from the brokers. */
export function createApp(answers, brokers) {
  async function respond(request, response) {
    const [path] = request.url.split('?')
    const route = `${request.method} ${path}`
    if (route === 'GET /brokers') return sendJson(response, 200, brokers)
    if (route === 'POST /questions') {
      const question = await readQuestion(request)
      if (question) return sendJson(response, 201, {id: await answers.ask(question)})
      return sendJson(response, 400, {error: `Send a question with up to ${QUESTION_MAX} characters, as JSON.`})
    }
    const [, module] = CLIENT.exec(path) ?? []
    const [file, type] = module ? [`../../../clients/ts/dist/${module}`, JAVASCRIPT] : (FILES[path] ?? [])
    const content = file && (await readFile(new URL(file, import.meta.url)).catch(() => undefined))
    if (!content || request.method !== 'GET') return sendJson(response, 404, {error: 'Page not found.'})
    response.writeHead(200, {'Content-Type': type, 'Cache-Control': 'no-cache', 'Content-Security-Policy': CSP})
    response.end(content)
  }

  return createServer((request, response) => {
    respond(request, response).catch((error) => {
      console.error(error)
      sendJson(response, 502, {error: 'The broker can’t be reached.'})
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

function sendJson(response, status, body) {
  response.writeHead(status, {'Content-Type': 'application/json', 'Cache-Control': 'no-store'})
  response.end(JSON.stringify(body))
}
