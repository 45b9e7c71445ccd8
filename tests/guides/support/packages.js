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
  return replaceInstalls(commands, (names) => [...names, '.bin'].map((name) => link(name, `${SUITE}node_modules/${name}`)).join(''))
}

/**
 * The same with copies, also of the client, for a bundler that follows no link out of its project.
 *
 * @param {string} commands
 */
export function withCopiedPackages(commands) {
  const client = 'node_modules/@repl-broker/client'
  const copyClient = `mkdir -p ${client}; cp -r '${SUITE}../../clients/ts/'{dist,package.json} ${client}`
  // Hard links are faster, but need one file system.
  const copyAll = `cp -al '${SUITE}node_modules' . 2>/dev/null || cp -a '${SUITE}node_modules' .\n`
  return replaceInstalls(commands.replace(/^npm install git\+.*/m, copyClient), () => copyAll)
}

function replaceInstalls(commands, replace) {
  return commands.replaceAll('\\\n', '').replace(/^npm install (.*)\n/gm, (_, list) => {
    const names = list.split(/ +/).map((spec) => {
      const [, name, version] = /^(.[^@]*)@(.*)$/.exec(spec)
      assert.equal(version, devDependencies[name], `the version of ${name}`)
      return name
    })
    return replace(names)
  })
}

function link(name, target) {
  return `mkdir -p "$(dirname node_modules/${name})"; ln -sfn '${target}' node_modules/${name}\n`
}
