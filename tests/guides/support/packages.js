// The guides' commands that install packages. Tests replace them with links to what `setup` has installed from lock
// files, so that they need no registry and have the same verdict every day. `make newest` runs them as they are.
import assert from 'node:assert/strict'
import {existsSync, readFileSync} from 'node:fs'
import {join} from 'node:path'
import {fileURLToPath} from 'node:url'

const SUITE = fileURLToPath(new URL('..', import.meta.url))
const TEMPLATES = join(SUITE, 'templates')
/** SvelteKit and Nuxt, which need a newer Node.js than the other packages. */
export const KITS = join(SUITE, 'kits')
const CLIENT = join(SUITE, '../../clients/ts')
const GO_PINS = join(SUITE, '../../clients/go/tools')
const INSTALLED_CLIENT = 'node_modules/@repl-broker/client'

/** A copy, so that it imports the project's React. */
const COPY_CLIENT = `mkdir -p ${INSTALLED_CLIENT}; cp -r '${CLIENT}'/{dist,package.json} ${INSTALLED_CLIENT}\n`

/** An installation in a form that isn't replaced fails with these. */
const OFFLINE = 'export npm_config_offline=true PIP_NO_INDEX=1 GOPROXY=off GOSUMDB=off\n'

/** Commands that stand in for the installation of the TypeScript client. */
export const LINK_CLIENT = link(CLIENT, INSTALLED_CLIENT)

/** On `PYTHONPATH`, it stands in for the installation of the Python client. */
export const PYTHON_CLIENT = join(SUITE, '../../clients/python/src')

/**
 * Replaces installations. A project gets only the packages that it names, so a page that forgets one fails.
 *
 * @param {string} commands
 */
export function withLockedPackages(commands) {
  if (process.env.NEWEST) return commands
  const template = /--template (\S+)/.exec(commands)?.[1]
  return OFFLINE + replaceNpmInstalls(commands, SUITE, (names) => linkPackages(SUITE, names) + (template ? linkTemplate(template) : ''))
    .replace(/^npm create (?:--yes )?vite@latest (\S+) --/gm, `'${TEMPLATES}/node_modules/.bin/create-vite' $1`)
    .replace(/^go get github\.com\/.*/gm, requireGoPins)
    .replace(/^mvn /gm, '$&--offline -Dmaven.repo.local="$MAVEN_REPOSITORY" ')
    .replace(/^python3 -m venv \.venv/gm, '$& --without-pip')
    .replace(/^(\.venv\/bin\/)?pip install/gm, `"$SDKS_VENV/bin/python" '${SUITE}support/link_packages.py' .venv`)
}

/**
 * Replaces `npm install` with copies, for a bundler that follows no link out of its project.
 *
 * @param {string} commands
 * @param {string} project The folder that has them.
 */
export function withCopiedPackages(commands, project = SUITE) {
  // Hard links are faster, but need one file system.
  const packages = join(project, 'node_modules')
  const copy = `cp -al '${packages}' . 2>/dev/null || cp -a '${packages}' .\n`
  return replaceNpmInstalls(commands, project, (names) => (names.length > 0 ? copy : ''))
}

/** `install` returns the commands for the packages of a registry. The lock file must have the versions that are named. */
function replaceNpmInstalls(commands, project, install) {
  return commands.replace(/^npm install (?:--prefix \. )?((?:.*\\\n)*.*)\n/gm, (_, list) => {
    if (list.endsWith('/clients/ts/pack)"')) return install([]) + COPY_CLIENT
    const {devDependencies} = manifestOf(project)
    return install(list.split(/[\s\\]+/).map((spec) => {
      const [, name, version] = /^(.[^@]*)(?:@(.*))?$/.exec(spec)
      assert.ok(name in devDependencies, `${project} lacks ${name}`)
      if (version) assert.equal(version, devDependencies[name], `the version of ${name}`)
      return name
    }))
  })
}

/** The commands that add the Go modules that `setup` has downloaded to a project. */
function requireGoPins() {
  const pins = readFileSync(join(GO_PINS, 'go.mod'), 'utf8').matchAll(/^\t(\S+) (v\S+)/gm)
  const flags = [...pins].map(([, module, version]) => `-require=${module}@${version}`)
  return `go mod edit ${flags.join(' ')} && cat '${GO_PINS}/go.sum' >>go.sum`
}

function linkTemplate(name) {
  const {dependencies, devDependencies} = manifestOf(join(TEMPLATES, 'node_modules/create-vite', `template-${name}`))
  return linkPackages(join(TEMPLATES, name), Object.keys({...dependencies, ...devDependencies}))
}

/** Links packages of a project, and their programs. Those of a workspace may be in the folder above it. */
function linkPackages(project, names) {
  return names.flatMap((name) => {
    const folder = ['.', '..'].map((up) => join(project, up, 'node_modules', name)).find(existsSync)
    assert.ok(folder, `${name} is not installed in ${project}`)
    const {bin = {}} = manifestOf(folder)
    const programs = Object.entries(typeof bin === 'string' ? {[name]: bin} : bin)
    return [link(folder, `node_modules/${name}`), ...programs.map(([program, file]) => link(join(folder, file), `node_modules/.bin/${program}`))]
  }).join('')
}

function manifestOf(folder) {
  return JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'))
}

function link(target, path) {
  return `mkdir -p "$(dirname ${path})"; ln -sfn '${target}' ${path}\n`
}
