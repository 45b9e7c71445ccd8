import {spawn} from 'node:child_process'
import {once} from 'node:events'
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {join} from 'node:path'

import {until, WAIT_TIMEOUT_MS} from './until.js'

/** A shell in a directory of its own, like a user's terminal. It exits when a command fails. */
export class Shell {
  /** All output so far. */
  output = ''
  #process
  #commands = 0

  /** @param {string[]} [launcher] A command that starts the shell, such as `unshare`. */
  constructor(t, env = {}, launcher = []) {
    const dir = (this.dir = mkdtempSync(join(tmpdir(), 'repl-shell-')))
    // Makes curl fail on error responses, and hides its progress.
    writeFileSync(join(dir, '.curlrc'), 'fail-with-body\nsilent\nshow-error\n')
    const [program, ...args] = [...launcher, 'bash', '-e']
    this.#process = spawn(program, args, {cwd: dir, env: {...process.env, ...env, CURL_HOME: dir}})
    this.#process.stdout.setEncoding('utf8').on('data', (text) => (this.output += text))
    // `run` reports if the shell has exited.
    this.#process.stdin.on('error', () => {})
    // One pipe, since two have no order.
    this.#process.stdin.write('exec 2>&1\n')
    // The shell kills its background jobs when it exits, and it exits with this process.
    this.#process.stdin.write('trap \'kill -9 $(jobs -p) 2>&- || true\' EXIT\n')
    const closed = once(this.#process, 'close')
    t.after(async () => {
      this.#process.stdin.end()
      await closed
      rmSync(dir, {recursive: true})
    })
  }

  get pid() {
    return this.#process.pid
  }

  /** Starts a long-running command in the background. */
  start(command) {
    this.#type(`${command.trim()} &\n`)
  }

  /** Runs commands, waits for the last one, and returns their output. */
  async run(commands, timeoutMs = WAIT_TIMEOUT_MS) {
    const start = this.output.length
    const mark = `--- ${++this.#commands} done ---`
    this.#type(`${commands}\necho '${mark}'\n`)
    await until(`the end of:\n${commands}`, () => {
      if (this.#process.exitCode !== null) throw new Error(`failed:\n${commands}\n${this.output}`)
      return this.output.includes(mark, start)
    }, timeoutMs)
    return this.output.slice(start, this.output.indexOf(mark, start))
  }

  /** Where a page gives a node some seconds to start, it gets as long as in every other wait. */
  #type(commands) {
    this.#process.stdin.write(commands.replace(/--retry \d+(?= --retry-delay 1 )/g, `--retry ${WAIT_TIMEOUT_MS / 1000}`))
  }
}
