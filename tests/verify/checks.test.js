// `make verify` notices skips, and the faults that its linters are for.
import assert from 'node:assert/strict'
import {execFileSync, spawnSync} from 'node:child_process'
import {existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {dirname, join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

/** Runs a script of this repository in a new one that has these files. */
function run(t, files, [script, ...args], env = {}) {
  const cwd = mkdtempSync(join(tmpdir(), 'repl-checks-'))
  t.after(() => rmSync(cwd, {recursive: true}))
  execFileSync('git', ['init', '--quiet'], {cwd})
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(cwd, name)), {recursive: true})
    writeFileSync(join(cwd, name), text)
  }
  // Without the variable that tells `node --test` that it is inside of a test.
  const options = {cwd, encoding: 'utf8', env: {...process.env, NODE_TEST_CONTEXT: undefined, ...env}}
  const {status, stdout, stderr} = spawnSync(join(ROOT, script), args, options)
  return {status, output: stderr + stdout}
}

/** Runs two steps, of which the second needs the first, and returns the report at the end. */
function verify(t, command, STRICT, files = {}) {
  const Makefile = `first:\n\t$(STEP) bash first.sh\nsecond: first\n\t$(STEP) true\n`
  const script = `. '${ROOT}tests/verify/suite.sh'\n${command}`
  const env = {STRICT, CARGO_TARGET_DIR: undefined}
  const {status, output} = run(t, {Makefile, 'first.sh': script, ...files}, ['tests/verify/all', 'first', 'second'], env)
  return {status, report: output.slice(output.lastIndexOf('\nstep '))}
}

test('steps without skips pass, also strictly', (t) => {
  const {status, report} = verify(t, 'needs_node', '1')
  assert.match(report, /^first[ \d]+passed\nsecond[ \d]+passed\nall[ \d]+passed\n\nNo skips\.\n$/m)
  assert.equal(status, 0)
})

test('a step that fails stops those that need it', (t) => {
  const {status, report} = verify(t, 'false', '')
  assert.match(report, /^first[ \d]+FAILED\nsecond[ -]+not run\nall[ \d]+FAILED/m)
  assert.notEqual(status, 0)
})

const SKIPS = {
  'a suite without Node.js': ['PATH=/nowhere needs_node; exit 1', 'first.sh: needs Node.js 20 or newer'],
  'a test of node:test': ['node_test a.test.mjs', 'it rains: no clouds'],
  'a test that cargo ignores': ['echo "test a::b ... ignored, too slow"', 'a::b: ignored, too slow'],
}

for (const [name, [command, line]] of Object.entries(SKIPS)) {
  test(`${name} is reported last, and fails with STRICT=1`, (t) => {
    const files = {'a.test.mjs': "import test from 'node:test'\ntest('it rains', (t) => t.skip('no clouds'))"}
    const [lenient, strict] = ['', '1'].map((STRICT) => verify(t, command, STRICT, files))
    for (const {report} of [lenient, strict]) assert.ok(report.endsWith(`\n  first: ${line}\n`), report)
    assert.deepEqual([lenient.status, strict.status], [0, 2])
  })
}

test('every test binary and every suite has a step', () => {
  const {packages} = JSON.parse(execFileSync('cargo', ['metadata', '--no-deps', '--format-version', '1'], {cwd: ROOT}))
  const binaries = packages.flatMap(({targets}) => targets).filter(({kind}) => kind.includes('test'))
  const suites = readdirSync(join(ROOT, 'tests')).filter((name) => existsSync(join(ROOT, 'tests', name, 'run')))
  const make = (...targets) => execFileSync('make', ['--dry-run', ...targets], {cwd: ROOT, encoding: 'utf8'})
  const commands = make(...make('verify').match(/tests\/verify\/all (.*)/)[1].split(/ +/))
  const expected = [...binaries.map(({name}) => `--test ${name} `), ...suites.map((name) => `tests/${name}/run`)]
  assert.deepEqual(expected.filter((text) => !commands.includes(text)), [])
})

const FAULTY = {
  'tests/unused.js': ['const unused = 1\n', 'no-unused-vars'],
  'new folder/untyped.mjs': ['export const same = (value) => value\n', 'TS7006'],
  unquoted: ['#!/usr/bin/env bash\nrm $1\n', 'SC2086'],
  'tests/unused.py': ['import os\n', 'F401'],
  'untyped.py': ['def same(value):\n    return value\n', 'ANN001'],
}

for (const [file, [text, fault]] of Object.entries(FAULTY)) {
  test(`${fault} in a new file fails the check`, (t) => {
    const {status, output} = run(t, {[file]: text}, ['tests/lint/run'])
    if (output.includes('SKIPPED')) return t.skip('needs the linters')
    assert.ok(output.includes(fault), output)
    assert.equal(status, 1)
  })
}

test('tests need no types, and exempt files are not checked, also if a new one imports them', (t) => {
  const files = {
    'tests/untyped.js': 'export const same = (value) => value\n',
    'tests/untyped.py': 'def same(value):\n    return value\n',
    'console/api.js': 'const unused = 1\nexport const same = (value) => value\n',
    'console/new.js': "export {same} from './api.js'\n",
  }
  const {status, output} = run(t, files, ['tests/lint/run'])
  if (output.includes('SKIPPED')) return t.skip('needs the linters')
  assert.equal(output, 'eslint: 2 files\ntsc: 1 files\nshellcheck: 0 files\nruff: 1 files\n')
  assert.equal(status, 0)
})

test('only files of 64f7c26 that still exist are exempt', (t) => {
  const git = ['-c', 'safe.directory=*', 'ls-tree', '-r', '--name-only', '64f7c26']
  const {status, stdout} = spawnSync('git', git, {cwd: ROOT, encoding: 'utf8'})
  if (status !== 0) return t.skip('needs commit 64f7c26, which this clone lacks')
  const released = new Set(stdout.split('\n'))
  const exempt = readFileSync(join(ROOT, 'tests/lint/exempt.txt'), 'utf8').match(/^[^#\n].*/gm)
  assert.deepEqual(exempt.filter((file) => !released.has(file) || !existsSync(join(ROOT, file))), [])
})
