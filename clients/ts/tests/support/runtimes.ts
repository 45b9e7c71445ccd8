import {resolve} from 'node:path'

import type {TestContext} from 'vitest'

const COMMANDS = {
  'Node.js': [process.execPath],
  // Programs that `./run` names.
  Deno: [process.env['DENO'] ?? '', 'run', '--allow-all'],
  Bun: [process.env['BUN'] ?? '', 'run'],
}

export type Runtime = keyof typeof COMMANDS

/** The program and its arguments that run a file. Skips the test if the runtime is not installed. */
export function commandOf(runtime: Runtime, {skip}: Pick<TestContext, 'skip'>): [string, string[]] {
  const [program = '', ...args] = COMMANDS[runtime]
  const missing = process.env[`NO_${runtime.toUpperCase()}`]
  skip(Boolean(missing) || !program, missing)
  return [program.includes('/') ? resolve(program) : program, args]
}

/** Variables with which each runtime trusts a certificate, and asks the network for nothing. */
export function trusting(cert: string): Record<string, string> {
  return {NODE_EXTRA_CA_CERTS: cert, DENO_CERT: cert, DENO_NO_UPDATE_CHECK: '1', DO_NOT_TRACK: '1'}
}
