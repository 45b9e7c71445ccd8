#!/usr/bin/env node
// The command `repl` of the npm package. It has to outlive npm's shell, so it runs the program as a child, in the
// same process group and terminal, passes signals on, and ends as the program does.
const {spawn} = require('node:child_process')
const {readFileSync} = require('node:fs')
const {constants} = require('node:os')
const {join} = require('node:path')

const {program} = require('./index.cjs')

/** @type {NodeJS.Signals[]} */
const SIGNALS = ['SIGHUP', 'SIGINT', 'SIGQUIT', 'SIGTERM']

/** Shorter than the time in which the program takes further signals for copies of the first. */
const SHELL_POLL_MS = 200

if (program) launch(program)
else fail(explanation())

/** @param {string} program */
function launch(program) {
  for (const signal of SIGNALS) process.on(signal, () => child.kill(signal))
  // A signal to the whole group reaches the program more than once. src/cli/signal.rs reads the variable.
  const child = spawn(program, process.argv.slice(2), {stdio: 'inherit', env: {...process.env, SIGNALS_FORWARDED: '1'}})
  child.on('error', (error) => fail(`can't start ${program}: ${error.message}`))
  if (!child.pid) return

  // SIGKILL can't be passed on, but it closes this pipe.
  const watchdog = spawn('/bin/sh', ['-c', `read -r _; kill -KILL ${child.pid}`], {stdio: ['pipe', 'ignore', 'ignore'], detached: true})
  // An image may have no shell.
  watchdog.on('error', () => {})
  onEndOfShell(() => child.kill('SIGTERM'))
  child.on('exit', (code, signal) => {
    watchdog.kill('SIGKILL')
    exit(code, signal)
  })
}

/**
 * npm passes SIGTERM to the shell in which it runs a command, and Debian's shell ends without passing it on.
 *
 * @param {() => void} stop
 */
function onEndOfShell(stop) {
  // Only if that shell waits for this command.
  if (!/^['"]?repl\b[^&]*$/.test(process.env.npm_lifecycle_script ?? '')) return
  const shell = process.ppid
  const timer = setInterval(() => {
    if (process.ppid === shell) return
    clearInterval(timer)
    stop()
  }, SHELL_POLL_MS)
}

/**
 * @param {number | null} code
 * @param {NodeJS.Signals | null} signal
 */
function exit(code, signal) {
  if (!signal) process.exit(code)
  process.removeAllListeners(signal)
  process.kill(process.pid, signal)
  // For a signal that Node.js ignores.
  process.exit(128 + constants.signals[signal])
}

function explanation() {
  /** @param {string} file */
  const read = (file) => readFileSync(join(__dirname, file), 'utf8')
  const name = `@repl-broker/cli-${process.platform}-${process.arch}`
  return name in JSON.parse(read('package.json')).optionalDependencies
    ? `${name}, which has the program, is not installed. Install again on this machine, with optional dependencies.`
    : `this package has no program for ${process.platform} on ${process.arch}. ${read('build.txt').trim()}`
}

/** @param {string} message */
function fail(message) {
  console.error(`error: ${message}`)
  process.exitCode = 1
}
