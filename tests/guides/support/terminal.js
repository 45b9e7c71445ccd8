import {spawn} from 'node:child_process'
import {EventEmitter, once} from 'node:events'

/** Kills the process group when its input closes, which also happens if the test's process is killed. */
const WATCHDOG = '(read -r || kill -9 0) <&0 & exec </dev/null'

/**
 * Runs commands until one fails. Unlike the `Shell` of tests/browser, it ends the children of its commands too, and
 * has no timeout of its own, since package installs are slow.
 */
export class Terminal {
  /** All output so far. */
  output = ''
  #process
  /** @type {Promise<number | null>} */
  #exitCode
  #isClosed = false
  #isPaused = false
  #changes = new EventEmitter()

  /**
   * @param {string} commands
   * @param {{cwd: string, env: NodeJS.ProcessEnv}} options
   */
  constructor(commands, options) {
    this.#process = spawn('bash', ['-ec', `${WATCHDOG}\n${commands}`], {...options, detached: true})
    for (const stream of [this.#process.stdout, this.#process.stderr]) {
      stream.setEncoding('utf8').on('data', (text) => {
        this.output += text
        this.#changes.emit('change')
      })
    }
    this.#exitCode = once(this.#process, 'close').then(([code]) => {
      this.#isClosed = true
      this.#changes.emit('change')
      return code
    })
  }

  /** @param {string} text */
  async waitForOutput(text) {
    while (!this.output.includes(text)) {
      if (this.#isClosed) throw new Error(`ended without “${text.slice(0, 100)}”:\n${this.output}`)
      await once(this.#changes, 'change')
    }
  }

  async waitForSuccess() {
    if ((await this.#exitCode) !== 0) throw new Error(`a command failed:\n${this.output}`)
  }

  /** Presses Ctrl-C. Unlike `close`, this lets `repl dev` stop its nodes, which are in other process groups. */
  async interrupt() {
    if (!this.#isClosed) process.kill(-this.#process.pid, 'SIGINT')
    await this.#exitCode
  }

  /** Sends SIGTERM to a program that `exec` has started. */
  terminate() {
    this.#process.kill('SIGTERM')
  }

  /** Freezes all processes of the terminal. */
  pause() {
    process.kill(-this.#process.pid, 'SIGSTOP')
    this.#isPaused = true
  }

  resume() {
    process.kill(-this.#process.pid, 'SIGCONT')
    this.#isPaused = false
  }

  async waitForExit() {
    await this.#exitCode
  }

  async close() {
    this.#process.stdin.destroy()
    // The watchdog is frozen too.
    if (this.#isPaused) this.resume()
    await this.#exitCode
  }
}
