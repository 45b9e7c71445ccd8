// Installs the TypeScript client with each package manager, with its default settings and the commands of docs/install.md.
import assert from 'node:assert/strict'
import {join} from 'node:path'
import test from 'node:test'

import {Document, substitute} from '../browser/support/document.js'
import {checkClient, newClone, newFolder, newProject, read, sh} from './support.js'

const {pack, git} = Document.of('docs/install.md').codeBlocks('Install the client', 'sh', 'pack', 'git')

// npm 12 and pnpm need a newer Node.js than the other tests.
const {NEWEST} = process.env

/** Each is one package, which bundles its dependencies or names their exact versions. `newest` is for `make newest`. */
const NPM = [
  {name: 'npm', version: '10.9.11', newest: '10'},
  {name: 'npm', version: '11.19.1', newest: '11'},
  {name: 'npm', version: '12.2.3', newest: 'latest'},
]
const OTHERS = [
  {name: 'pnpm', version: '12.31.0', add: 'pnpm add', reinstall: 'pnpm install --frozen-lockfile'},
  {name: 'yarn', version: '1.22.22', add: 'yarn add', reinstall: 'yarn install --frozen-lockfile'},
  {name: '@yarnpkg/cli-dist', version: '4.19.0', add: 'yarn add', reinstall: 'yarn install --immutable', node: 'yarn node'},
  {name: 'bun', version: '1.5.0', add: 'bun add', reinstall: 'bun install --frozen-lockfile'},
]

const clone = newClone()
const inClone = (commands) => substitute(commands, {'/path/to/repl': clone})

for (const manager of NPM) {
  test(`npm ${manager.newest} installs the client, and again from the lock file`, async (t) => {
    const env = install(t, manager)
    const withGit = manager.newest === '10' ? git.replace(/^npm config .*\n/, '') : git

    for (const [source, commands] of Object.entries({'a clone': pack, 'a Git URL': withGit})) {
      await t.test(`from ${source}`, () => {
        const project = newProject()
        sh(project, inClone(commands), env)

        const checkout = checkOut(project)
        sh(checkout, 'npm ci', env)
        checkClient(checkout)
        assert.match(read(checkout, 'node_modules/@repl-broker/client/manual/README.md'), /^# repl\n/)
      })
    }
    assert.equal(sh(clone, 'git status --short --ignored'), '')
  })
}

test('other package managers install the client, update it, and install it again from the lock file', async (t) => {
  const changed = newClone()
  sh(changed, 'echo "export const isUpdated = true" >>clients/ts/src/index.ts')
  const tarballs = newFolder()
  const [older, newer] = [clone, changed].map((each) => sh(tarballs, `${each}/clients/ts/pack`).trim())

  for (const manager of OTHERS) {
    await t.test(manager.name, (t) => {
      const {add, reinstall, node = 'node'} = manager
      const env = install(t, manager)
      const project = newProject()
      sh(project, `cp ${tarballs}/* .; ${add} ${older}; ${add} ${newer}; rm ${older}`, env)

      const script = "import {isUpdated} from '@repl-broker/client'; console.log(`${isUpdated}`)"
      const output = sh(checkOut(project), `${reinstall} >&2; ${node} --input-type=module -e "$SCRIPT"`, {...env, SCRIPT: script})
      assert.equal(output, 'true\n')
    })
  }
})

/** Installs a package manager, and returns the variables of its user. */
function install(t, {name, version, newest = 'latest'}) {
  const folder = newProject()
  sh(folder, `npm install --no-audit --no-fund ${name}@${NEWEST ? newest : version}`)
  // npm 12 doesn't run the script that puts Bun's binary in place.
  if (name === 'bun') sh(folder, 'node_modules/.bin/bun --version || (cd node_modules/bun && node install.js)')
  t.diagnostic(`${name} ${JSON.parse(read(folder, 'node_modules', name, 'package.json')).version}`)

  // With `CI`, Yarn and pnpm refuse to change a lock file.
  return {PATH: `${join(folder, 'node_modules/.bin')}:${process.env.PATH}`, CI: '', npm_config_audit: 'false'}
}

/** A copy of the files that a project's repository would have. */
function checkOut(project) {
  const checkout = newFolder()
  sh(project, `tar --create --exclude node_modules --exclude .yarn --exclude '.pnp.*' . | tar --extract --directory ${checkout}`)
  return checkout
}
