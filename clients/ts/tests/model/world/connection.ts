import type {Clock} from '../../../src/index.js'
import type {HttpResponse} from '../broker/http.js'

/** What a connection needs of the network. */
export interface Link {
  readonly clock: Clock
  /** Draws the time that one packet takes. */
  delayMs(): number
  /** Called when the response's head arrives. Returns whether the client may read the response. */
  onHead(status: number, headers: Record<string, string>): boolean
  /** Called once, when the client's end is closed. */
  onClose(): void
}

/** Carries one response from the server to the caller of `fetch`, delayed and in order. */
export class Connection implements HttpResponse {
  /** It has only the members that the client uses, since real web streams would take most of a run's time. */
  readonly response: Promise<Response>
  /** Whether all packets are dropped, without either side being told. */
  isSilent = false
  readonly #link: Link
  #resolve!: (response: Response) => void
  #reject!: (error: Error) => void
  #state: 'open' | 'complete' | 'broken' = 'open'
  #lastArrivalAt = 0
  /** The last chunk that is in flight. Text that would overtake it is appended to it. */
  #lastChunk: {text: string} | undefined
  #unread = ''
  #wakeReader = (): void => {}
  #notifyServer = (): void => {}

  constructor(link: Link) {
    this.#link = link
    this.response = new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  writeHead(status: number, headers: Record<string, string>): void {
    this.#transmit(this.#link.delayMs(), () => {
      if (!this.#link.onHead(status, headers)) return this.break()

      const reader = {read: () => this.#read(), cancel: async () => this.break(), closed: new Promise(() => {})}
      this.#resolve({
        status,
        ok: status < 300,
        headers: {get: (name: string) => headers[name.toLowerCase()] ?? null},
        body: {getReader: () => reader, cancel: reader.cancel},
      } as unknown as Response)
    })
  }

  write(text: string): void {
    const delayMs = this.#link.delayMs()
    if (this.#lastChunk && this.#link.clock.now() + delayMs <= this.#lastArrivalAt) {
      this.#lastChunk.text += text
      return
    }

    const chunk = {text}
    this.#lastChunk = chunk
    this.#transmit(delayMs, () => {
      this.#unread += chunk.text
      this.#wakeReader()
    })
  }

  end(): void {
    this.#transmit(this.#link.delayMs(), () => this.#close('complete'))
  }

  on(_event: 'close', listener: () => void): void {
    if (this.#state === 'open') this.#notifyServer = listener
    else this.#link.clock.after(0, listener)
  }

  /** Closes the connection at once. What is in flight to the client is lost. */
  break(): void {
    if (this.#state !== 'open') return
    this.#reject(new TypeError('fetch failed'))
    this.#close('broken')
  }

  #close(state: 'complete' | 'broken'): void {
    this.#state = state
    this.#wakeReader()
    this.#notifyServer()
    this.#link.onClose()
  }

  #transmit(delayMs: number, arrive: () => void): void {
    const {clock} = this.#link
    this.#lastArrivalAt = Math.max(this.#lastArrivalAt, clock.now() + delayMs)
    clock.after(this.#lastArrivalAt - clock.now(), () => {
      if (this.#state === 'open' && !this.isSilent) arrive()
    })
  }

  async #read(): Promise<ReadableStreamReadResult<Uint8Array>> {
    while (!this.#unread && this.#state === 'open') await new Promise<void>((resolve) => (this.#wakeReader = resolve))
    if (this.#state === 'broken') throw new TypeError('terminated')
    if (!this.#unread) return {done: true, value: undefined}

    const value = Buffer.from(this.#unread)
    this.#unread = ''
    return {done: false, value}
  }
}
