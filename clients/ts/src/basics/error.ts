/** Why the broker can't be reached or understood at the moment. */
export type UnavailableCode =
  /** There is no connection, or it broke. */
  | 'unreachable'
  /** The node did not respond in time. */
  | 'timeout'
  /** The stream stopped receiving data, although its connection was not closed. */
  | 'stalled'
  /** A proxy buffers the stream, while it passes on other responses, and the client can't fall back to polling. */
  | 'buffered'
  /** The node ended the stream, or serves no streams at the moment. */
  | 'ended'
  /** The response is not from a broker, but from a proxy, a gateway or a captive portal. */
  | 'not-a-broker'
  /** The node is temporarily unable to serve, and responded with a status such as 503. */
  | 'busy'
  /** No broker address is known, fetching a token failed, or Bun's request limit allows no more streams. */
  | 'no-way'

/** The base class of this package's errors. Use `code` to tell errors apart: its values are stable across versions. */
export class ReplError extends Error {
  override readonly name: string = 'ReplError'
  /**
   * An {@link UnavailableCode}, the broker's error code, a code such as `status-403` for a proxy's rejection, or
   * `closed`, `gap`, `queue-full`, `invalid-value`, `user-changed`, `source-failed`, `topic-deleted`,
   * `piece-incomplete`, `topic-used`, `run-lost`, `resume-rejected` or `stop-rejected`.
   */
  readonly code: string

  constructor(code: string, message: string, cause?: unknown) {
    super(`${code}: ${message}`, {cause})
    this.code = code
  }
}

/** @internal What the retry policy needs to know about an error response. */
export interface ErrorResponse {
  readonly isBroker: boolean
  /**
   * The broker's problem document. For a response from a proxy, it has only the body's `code` and a generic `detail`.
   */
  readonly problem: Readonly<Record<string, unknown>>
  /** Whether the request was large enough to exceed a proxy's limit. */
  readonly isLarge: boolean
}

/** A temporary failure. Subscriptions recover automatically; a failed request may be tried again. */
export class UnavailableError extends ReplError {
  override readonly name = 'UnavailableError'
  declare readonly code: UnavailableCode
  /** The delay that the node asked for in `Retry-After`, in milliseconds, or 0 if it asked for none. */
  readonly retryMs: number
  /** The status of the response, if there was one. */
  readonly status: number | undefined
  /** @internal */
  response?: ErrorResponse

  constructor(code: UnavailableCode, message: string, cause?: unknown, retryMs = 0, status?: number) {
    super(code, message, cause)
    this.retryMs = retryMs
    this.status = status
  }
}

/** The broker, or a proxy or firewall in front of it, rejected the request. Retrying the same request won't help. */
export class RefusedError extends ReplError {
  override readonly name = 'RefusedError'
  readonly status: number
  /** The response's problem document (RFC 9457). */
  readonly problem: Readonly<Record<string, unknown>>

  constructor(status: number, problem: Readonly<Record<string, unknown>>) {
    super(`${problem['code'] ?? `status-${status}`}`, `${problem['detail'] ?? status}`)
    this.status = status
    this.problem = problem
  }
}

/** A value does not match the schema of its topic. */
export class InvalidValueError extends ReplError {
  override readonly name = 'InvalidValueError'
  readonly topic: string
  /** The validation errors. */
  readonly issues: readonly {readonly message: string}[]

  constructor(topic: string, issues: readonly {readonly message: string}[]) {
    super('invalid-value', `${topic}: ${issues.map(({message}) => message).join('; ')}`)
    this.topic = topic
    this.issues = issues
  }
}
