// Lays out the npm packages and the wheels that carry the program: node carriers.js FOLDER VERSION REPOSITORY
// It reads the installed programs in FOLDER/prefixes, and writes a folder for each package to FOLDER/npm and FOLDER/wheels.
import {execFileSync} from 'node:child_process'
import {cpSync, mkdirSync, readFileSync, readdirSync, writeFileSync} from 'node:fs'
import {dirname, join} from 'node:path'

/**
 * @typedef {object} Program
 * @property {string} path
 * @property {string} arch As `uname -m` prints it.
 * @property {number | undefined} glibc The oldest minor version of glibc 2 that runs it. A static program needs none.
 * @property {Files} licences
 */

/** @typedef {Record<string, string | {copy: string}>} Files The text or the source of each path. */

const [folder, version, repository] = process.argv.slice(2)

const SOURCES = 'deploy/packages/cli'
const SUMMARY = 'The program of the repl message broker'
const README = readFileSync(join(SOURCES, 'README.md'), 'utf8')
const LICENCE = {LICENSE: {copy: 'LICENSE'}}
const SPDX = 'Apache-2.0'
/** A static binary contains glibc. */
const STATIC_SPDX = `${SPDX} AND LGPL-2.1-or-later`

/** For other platforms. */
const BUILD = `Build it with Rust and a C compiler, on Windows in WSL 2:

  cargo install --locked --git ${repository || 'URL'} repl

${repository ? '' : "URL is that of repl's repository. "}This command then runs that build.
`

/** @type {Record<string, string>} The architectures, with npm's names. */
const CPUS = {x86_64: 'x64', aarch64: 'arm64'}

const programs = readdirSync(join(folder, 'prefixes')).map(inspect).filter(({arch}) => arch in CPUS)

for (const {path, arch, glibc, licences} of programs) {
  const spdx = glibc ? SPDX : STATIC_SPDX
  const manifest = {license: spdx, os: ['linux'], cpu: [CPUS[arch]], libc: glibc && ['glibc'], preferUnplugged: true}
  writeNpm(`cli-linux-${CPUS[arch]}`, manifest, {repl: {copy: path}, ...licences})
  // Installers take these tags on every Linux that Rust supports, with glibc or with musl.
  const platforms = glibc ? [`manylinux_2_${glibc}`] : ['manylinux_2_17', 'manylinux2014', 'musllinux_1_1']
  writeWheel(platforms.map((platform) => `${platform}_${arch}`), spdx, licences, (name) => ({[`${name}.data/scripts/repl`]: {copy: path}}))
}

const optionalDependencies = Object.fromEntries(programs.map(({arch}) => [`@repl-broker/cli-linux-${CPUS[arch]}`, version]))
writeNpm('cli', {bin: {repl: 'launcher.cjs'}, main: 'index.cjs', engines: {node: '>=26'}, optionalDependencies}, {
  'launcher.cjs': {copy: join(SOURCES, 'launcher.cjs')},
  'index.cjs': {copy: join(SOURCES, 'index.cjs')},
  'build.txt': BUILD,
  ...LICENCE,
})
writeWheel(['any'], SPDX, LICENCE, (name) => ({
  'repl_broker_cli/__init__.py': {copy: join(SOURCES, 'repl_broker_cli.py')},
  'repl_broker_cli/build.txt': BUILD,
  [`${name}.dist-info/entry_points.txt`]: '[console_scripts]\nrepl = repl_broker_cli:main\n',
}))

/**
 * @param {string} name Of a prefix, which ends with its architecture.
 * @returns {Program}
 */
function inspect(name) {
  const prefix = join(folder, 'prefixes', name)
  const path = join(prefix, 'bin/repl')
  const needs = execFileSync('readelf', ['--version-info', path], {encoding: 'utf8'}).match(/(?<=GLIBC_2\.)\d+/g)
  return {
    path,
    arch: name.replace(/.*-/, ''),
    glibc: needs ? Math.max(...needs.map(Number)) : undefined,
    licences: {...LICENCE, 'THIRD-PARTY.txt': {copy: join(prefix, 'share/doc/repl/THIRD-PARTY.txt')}},
  }
}

/**
 * @param {string} name Without the scope.
 * @param {object} fields Of package.json.
 * @param {Files} files
 */
function writeNpm(name, fields, files) {
  const manifest = {
    name: `@repl-broker/${name}`,
    version,
    description: SUMMARY,
    license: SPDX,
    repository: repository ? {type: 'git', url: `git+${repository}.git`} : undefined,
    ...fields,
  }
  const root = join(folder, 'npm', `repl-broker-${name}-${version}`, 'package')
  write(root, {'package.json': `${JSON.stringify(manifest, null, 2)}\n`, 'README.md': README, ...files})
}

/**
 * Writes all of a wheel but its RECORD, which `wheel pack` adds.
 *
 * @param {string[]} platforms
 * @param {string} spdx The licence expression.
 * @param {Files} licences
 * @param {(name: string) => Files} files Gets the name with which the wheel's own folders begin.
 */
function writeWheel(platforms, spdx, licences, files) {
  // Python spells 1.0.0-rc.1 as 1.0.0rc.1.
  const release = version.replace('-', '')
  const name = `repl_broker_cli-${release}`
  const metadata = [
    'Metadata-Version: 2.4',
    'Name: repl-broker-cli',
    `Version: ${release}`,
    `Summary: ${SUMMARY}`,
    `License-Expression: ${spdx}`,
    ...Object.keys(licences).map((file) => `License-File: ${file}`),
    ...(repository ? [`Project-URL: Repository, ${repository}`] : []),
    'Description-Content-Type: text/markdown',
  ]
  const tags = platforms.map((platform) => `Tag: py3-none-${platform}\n`).join('')
  const root = join(folder, 'wheels', platforms[0])
  write(root, files(name))
  write(join(root, `${name}.dist-info/licenses`), licences)
  write(join(root, `${name}.dist-info`), {
    METADATA: `${metadata.join('\n')}\n\n${README}`,
    WHEEL: `Wheel-Version: 1.0\nGenerator: repl\nRoot-Is-Purelib: ${platforms[0] === 'any'}\n${tags}`,
  })
}

/**
 * @param {string} root
 * @param {Files} files
 */
function write(root, files) {
  for (const [file, content] of Object.entries(files)) {
    const path = join(root, file)
    mkdirSync(dirname(path), {recursive: true})
    if (typeof content === 'string') writeFileSync(path, content)
    else cpSync(content.copy, path)
  }
}
