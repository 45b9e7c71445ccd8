export interface HttpRequest {
  readonly method: string
  readonly url: URL
  /** The names are in lower case. */
  readonly headers: Readonly<Record<string, string | undefined>>
  readonly body: string
}

/** The part of Node.js's `ServerResponse` that the model uses, so that its broker can also serve real HTTP. */
export interface HttpResponse {
  writeHead(status: number, headers: Record<string, string>): void
  write(text: string): void
  end(): void
  on(event: 'close', listener: () => void): void
}

export const STREAM_HEADERS = {'content-type': 'text/event-stream; charset=utf-8'}

export function sendJson(response: HttpResponse, status: number, body: object): void {
  response.writeHead(status, {'content-type': status < 400 ? 'application/json' : 'application/problem+json'})
  response.write(JSON.stringify(body))
  response.end()
}

export function sendProblem(response: HttpResponse, status: number, code: string, members: object = {}): void {
  sendJson(response, status, {...problemOf(status, code), ...members})
}

export function problemOf(status: number, code: string) {
  return {type: `urn:repl:problem:${code}`, status, code}
}
