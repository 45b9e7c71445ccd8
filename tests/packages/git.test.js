// Installation from a clone, with the commands of docs/install.md.
import assert from 'node:assert/strict'
import {basename, join} from 'node:path'
import test from 'node:test'

import {Document, substitute} from '../browser/support/document.js'
import {ROOT, checkBinary, checkPythonClient, newClone, newFolder, read, serve, sh} from './support.js'

const GUIDE = Document.of('docs/install.md')
const {cargo} = GUIDE.codeBlocks('Install', 'sh', 'cargo')
const {pip} = GUIDE.codeBlocks('Install the Python package', 'sh', 'pip')

const clone = newClone()

test("the manifest at the root agrees with the client's", () => {
  const [root, client] = ['', 'clients/ts'].map((folder) => JSON.parse(read(ROOT, folder, 'package.json')))
  const shared = Object.keys(client).filter((key) => !['keywords', 'scripts', 'devDependencies'].includes(key))
  for (const key of shared) assert.deepEqual(root[key], client[key], key)
  // It has no lock file, so it names the dependencies of its dependencies, too.
  const {packages} = JSON.parse(read(ROOT, 'clients/ts/package-lock.json'))
  for (const [name, version] of Object.entries(root.devDependencies)) {
    const locked = packages[`node_modules/${name}`]
    assert.equal(version, locked.version, name)
    for (const needed in locked.dependencies) assert.ok(needed in root.devDependencies, needed)
  }
})

test('npm leaves the README of a checkout alone', () => {
  assert.equal(sh(clone, "npm exec --call 'node deploy/packages/git-install.js'; git status --short"), '')
})

test('pip installs a Python client that receives a message', {skip: process.env.NO_PYTHON}, () => {
  checkPythonClient(substitute(pip, {'/path/to/repl': clone}))
})

const {NEWEST, NO_PYTHON} = process.env

test('the Python client works with the oldest dependencies that it declares', {skip: NO_PYTHON}, () => {
  const declared = /^dependencies = (.*)/m.exec(read(ROOT, 'clients/python/pyproject.toml'))[1]
  const oldest = JSON.parse(declared).map((requirement) => requirement.replace(/>=([\d.]+).*/, '==$1'))
  checkPythonClient(`PIP_CONSTRAINT= pip install ${clone}/clients/python ${oldest.join(' ')}`)
})

/** Compiling takes minutes, so only `make cargo-install` and `make newest` do it. Otherwise the prebuilt program is installed. */
const COMPILES = Boolean(process.env.COMPILE || NEWEST)
const CARGO_INSTALL = COMPILES
  ? 'cargo compiles and installs a binary that can publish and deliver a message'
  : 'the clone has every module, embedded file and dependency that cargo install needs'

test(CARGO_INSTALL, async (t) => {
  // Cargo would keep its copies of the clone.
  t.after(() => sh(clone, `rm -rf "\${CARGO_HOME:-$HOME/.cargo}"/git/{db,checkouts}/${basename(clone)}-*`))
  const root = newFolder()
  // There are no examples, but asking for them gives the dependencies the features that they are built with already.
  const command = substitute(cargo, {'/path/to/repl': clone, '--locked': COMPILES ? '--locked' : '--locked --debug --bins --examples'})
  const RUSTC_WRAPPER = COMPILES ? '' : join(ROOT, 'tests/packages/cached-rustc')
  const env = {CARGO_INSTALL_ROOT: root, CARGO_TARGET_DIR: warmTarget(), RUSTC_WRAPPER}
  const log = sh(root, `(${command}) 2>&1 | tee >(cat >&2)`, env)
  t.diagnostic(`crates compiled: ${log.match(/Compiling/g).length}`)
  const binary = join(root, 'bin/repl')
  checkBinary(binary, await serve(t, binary))
})

/** A target directory with the dependencies that are built already. A copy, so that other suites keep their binary. */
function warmTarget() {
  const target = newFolder()
  const copy = `mkdir ${target}/debug
    find build -mindepth 1 -maxdepth 1 ! -name 'repl*' |
      xargs cp --archive --reflink=auto --parents --target-directory ${target}/debug`
  sh(process.env.DEPENDENCIES, copy)
  return target
}
