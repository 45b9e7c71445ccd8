// The module of the npm package @repl-broker/cli. The test broker of the client reads `program`.
const {existsSync} = require('node:fs')
const {homedir} = require('node:os')
const {join} = require('node:path')

/** The path of the program, if there is one for this platform. */
exports.program = packaged() ?? built()

function packaged() {
  try {
    return require.resolve(`@repl-broker/cli-${process.platform}-${process.arch}/repl`)
  } catch {
    return undefined
  }
}

/** What `cargo install` has built, as the launcher advises. In the PATH of npm's scripts, the launcher hides it. */
function built() {
  const path = join(process.env.CARGO_HOME || join(homedir(), '.cargo'), 'bin/repl')
  return existsSync(path) ? path : undefined
}
