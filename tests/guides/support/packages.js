import assert from 'node:assert/strict'
import {readFileSync} from 'node:fs'
import {fileURLToPath} from 'node:url'

const SUITE = fileURLToPath(new URL('..', import.meta.url))
const {devDependencies} = JSON.parse(readFileSync(`${SUITE}package.json`, 'utf8'))

/** Commands that stand in for the installation of the TypeScript client. */
export const LINK_CLIENT = link('@repl-broker/client', `${SUITE}../../clients/ts`)

/** On `PYTHONPATH`, it stands in for the installation of the Python client. */
export const PYTHON_CLIENT = `${SUITE}../../clients/python/src`

/**
 * Replaces `npm install` with links to the packages of this suite's lock file, which must have the versions that it names.
 *
 * @param {string} commands
 */
export function withLockedPackages(commands) {
  return commands.replaceAll('\\\n', '').replace(/^npm install (.*)\n/gm, (_, list) => {
    const names = list.split(/ +/).map((spec) => {
      const [, name, version] = /^(.[^@]*)@(.*)$/.exec(spec)
      assert.equal(version, devDependencies[name], `the version of ${name}`)
      return name
    })
    return [...names, '.bin'].map((name) => link(name, `${SUITE}node_modules/${name}`)).join('')
  })
}

function link(name, target) {
  return `mkdir -p "$(dirname node_modules/${name})"; ln -sfn '${target}' node_modules/${name}\n`
}
