// `make verify` notices skips, failed tests, and the faults that its linters are for. `make repeat` counts failures.
import assert from 'node:assert/strict'
import {execFileSync, spawn, spawnSync} from 'node:child_process'
import {existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync} from 'node:fs'
import {tmpdir} from 'node:os'
import {dirname, join} from 'node:path'
import test from 'node:test'
import {fileURLToPath} from 'node:url'

import {until} from '../browser/support/until.js'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

/** Without the variables of the make, the step and the `node --test` that run this file. */
const OUTER = /^(NODE_TEST_CONTEXT|MAKE.*|MFLAGS|ARGS|STEPS?|STRICT|CORE_ONLY|FAILURES|MESSAGES|DURATIONS|.*SEED)$/
const ENV = Object.fromEntries(Object.entries(process.env).filter(([name]) => !OUTER.test(name)))

/** Results go to the new repository, but suites find what is installed for this one. */
const OWN_TARGET = {CARGO_TARGET_DIR: undefined, INSTALLED: process.env.CARGO_TARGET_DIR}

const FAILED = '\nFailed, each with the command that runs it alone:\n'

/** A new repository with these files. */
function repository(t, files) {
  const cwd = mkdtempSync(join(tmpdir(), 'repl-checks-'))
  t.after(() => rmSync(cwd, {recursive: true}))
  execFileSync('git', ['init', '--quiet'], {cwd})
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(cwd, name)), {recursive: true})
    writeFileSync(join(cwd, name), text)
  }
  return cwd
}

/** Runs a script of this repository in a new one that has these files. */
function run(t, files, [script, ...args], env = {}) {
  const cwd = repository(t, files)
  const {status, stdout, stderr} = spawnSync(join(ROOT, script), args, {cwd, encoding: 'utf8', env: {...ENV, ...env}})
  return {cwd, status, output: stderr + stdout}
}

/** The files of two steps, of which the second needs the first. */
function steps(command) {
  return {
    Makefile: `first:\n\t$(STEP) env $(if $(SEED),REPL_CHAOS_SEED=$(SEED)) bash first.sh $(ARGS)\nsecond: first\n\t$(STEP) true\n`,
    'first.sh': `CARGO_TARGET_DIR=$INSTALLED . '${ROOT}tests/verify/suite.sh'\n${command}`,
  }
}

/** Runs both steps, and returns the report at the end. */
function verify(t, command, env = {}, files = {}) {
  const {cwd, status, output} = run(t, {...steps(command), ...files}, ['tests/verify/all', 'first', 'second'], {...OWN_TARGET, ...env})
  return {cwd, status, output, report: output.slice(output.lastIndexOf('\nstep '))}
}

/** The command for each name. */
function failuresOf(report) {
  return Object.fromEntries([...report.matchAll(/^ {2}first: (.*)\n {4}(.*)$/gm)].map(([, name, command]) => [name, command]))
}

/** The living processes of a process group. */
function processesOf(group) {
  return readdirSync('/proc').filter(Number).flatMap((pid) => {
    try {
      const [state, , id] = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1).split(' ')
      return Number(id) === group && state !== 'Z' ? [{state, command: readFileSync(`/proc/${pid}/cmdline`, 'utf8')}] : []
    } catch {
      return [] // It has ended.
    }
  })
}

test('steps without skips pass, also strictly', (t) => {
  const {status, report} = verify(t, 'needs_node', {STRICT: '1'})
  assert.match(report, /^first[ \d]+passed\nsecond[ \d]+passed\nall[ \d]+passed\n\nNo skips\.\n$/m)
  assert.equal(status, 0)
})

test('a step that fails stops those that need it, and is named last with its target', (t) => {
  const {status, report} = verify(t, 'false')
  assert.match(report, /^first[ \d]+FAILED\nsecond[ -]+not run\nall[ \d]+FAILED/m)
  assert.ok(report.endsWith(`${FAILED}  first: see its output\n    make first\n`), report)
  assert.notEqual(status, 0)
})

const SKIPS = {
  'a suite without Node.js': ['PATH=/nowhere needs_node; exit 1', 'first.sh: needs Node.js 26 or newer'],
  'a test of node:test': ['node_test a.test.mjs', 'it rains: no clouds'],
  'a test that cargo ignores': ['echo "test a::b ... ignored, too slow"', 'a::b: ignored, too slow'],
}

for (const [name, [command, line]] of Object.entries(SKIPS)) {
  test(`${name} is reported last, and fails with STRICT=1`, (t) => {
    const files = {'a.test.mjs': "import test from 'node:test'\ntest('it rains', (t) => t.skip('no clouds'))"}
    const [lenient, strict] = ['', '1'].map((STRICT) => verify(t, command, {STRICT}, files))
    assert.ok(lenient.report.endsWith(`\n  first: ${line}\n`), lenient.report)
    assert.ok(strict.report.includes(`\n  first: ${line}\n${FAILED}  first: has skips`), strict.report)
    assert.deepEqual([lenient.status, strict.status], [0, 2])
  })
}

/** Has what means something to a shell, to make, or in a regular expression. */
const ODD = 'it\'s "a" $(b) `c` \\d [e|f]* #1, 100% ü! - $'

/** Both runners of JavaScript run this. Each test that runs leaves a line in the file `ran`. */
const JAVASCRIPT = `import {appendFileSync} from 'node:fs'
  const fail = (mark) => () => { appendFileSync('ran', mark + '\\n'); throw new Error() }
  const ODD = ${JSON.stringify(ODD)}
  test(ODD, fail('odd'))
  test(ODD + ' too', () => appendFileSync('ran', 'passes\\n'))
  describe('two\\nlines', () => test('inner', fail('inner')))
  test('hangs', {timeout: 1}, () => new Promise((resolve) => (appendFileSync('ran', 'hangs\\n'), setTimeout(resolve, 100))))`
const CRASH = "import {appendFileSync} from 'node:fs'\nappendFileSync('ran', 'crash\\n')\ntest('dies', () => process.kill(process.pid, 'SIGKILL'))"
const IN_JAVASCRIPT = {
  [`a.test.js: ${ODD}`]: 'odd',
  'a.test.js: two lines > inner': 'inner',
  'a.test.js: hangs': 'hangs',
  'b.test.js: failed outside of its tests, crashed or timed out': 'crash',
}

/** For each runner: its command, its files, and for each failure that it must name, the only test that may then run. */
const RUNNERS = {
  'node:test': [
    'node_test "$@"',
    {
      'package.json': '{"type": "module"}',
      'a.test.js': `import {describe, test} from 'node:test'\n${JAVASCRIPT}
        test('outer', (t) => t.test('sub', fail('sub')))`,
      'b.test.js': `import test from 'node:test'\n${CRASH}`,
    },
    {...IN_JAVASCRIPT, 'a.test.js: outer > sub': 'sub'},
  ],
  vitest: [
    `needs vitest has_npm_packages clients/ts
      "$ROOT/clients/ts/node_modules/.bin/vitest" run --globals --reporter "$ROOT/tests/verify/reporters/vitest.js" "$@"`,
    {'a.test.js': JAVASCRIPT, 'b.test.js': CRASH},
    IN_JAVASCRIPT,
  ],
  pytest: [
    'needs pytest has_python_packages clients/python; run_pytest "$@"',
    {
      'test_a.py': `import os, pytest
def ran(mark): print(mark, file=open("ran", "a"), flush=True)
@pytest.mark.parametrize("name", [${JSON.stringify(ODD)}, "passes"])
def test_a(name): ran(name[:2]); assert name == "passes"
def test_crash(): ran("crash"); os._exit(1)`,
    },
    {[`test_a.py::test_a[${ODD.replace('\\', '\\\\').replace('ü', '\\xfc')}]`]: 'it', 'test_a.py::test_crash': 'crash'},
  ],
}

for (const [runner, [command, files, expected]] of Object.entries(RUNNERS)) {
  test(`each failure of ${runner} is named last, with a command that runs it alone`, (t) => {
    const {cwd, output, report} = verify(t, command, {}, files)
    if (output.includes('SKIPPED')) return t.skip(`needs ${runner}`)
    assert.ok(report.includes(FAILED), output)
    assert.match(output, /^The slowest tests, in seconds:\n +\d+\.\d {2}first: \S+\.(js|py):/m)
    if (runner === 'vitest') assert.match(report, /^ {2}a\.test\.js: hangs\n {4}Test timed out/m)
    const paste = (command) => {
      writeFileSync(join(cwd, 'ran'), '')
      assert.equal(spawnSync('sh', ['-c', command], {cwd, env: {...ENV, ...OWN_TARGET}}).status, 2, command)
      return readFileSync(join(cwd, 'ran'), 'utf8').trim()
    }
    assert.deepEqual(Object.fromEntries(Object.entries(failuresOf(report)).map(([name, command]) => [name, paste(command)])), expected)
  })
}

/** Of three binaries. The first has a test that prints progress, and one that quotes others. The second crashes. */
const CARGO_OUTPUT = `test a::quotes ... FAILED
test a::prints ... progress
FAILED

failures:

---- a::quotes stdout ----
test quoted ... FAILED
failures:
    quoted

failures:
    a::prints
    a::quotes

test result: FAILED. 0 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s

error: test failed, to rerun pass \`--lib\`
test b::fails ... FAILED <0.002s>

thread 'b::recurses' (42) has overflowed its stack
error: test failed, to rerun pass \`--bin b\`

Caused by:
  process didn't exit successfully: \`target/debug/deps/b\` (signal: 6, SIGABRT: process abort signal)

failures:
    src/c.rs - c::example (line 3)

error: doctest failed, to rerun pass \`--doc\`
`

test('each failure of cargo is named last, also if its binary crashes', (t) => {
  const {report} = verify(t, 'cat output; false', {}, {output: CARGO_OUTPUT})
  const exact = (name) => [name, `make first ARGS='--exact ${name}'`]
  assert.deepEqual(failuresOf(report), Object.fromEntries([
    ...['a::prints', 'a::quotes', 'b::fails', 'b::recurses'].map(exact),
    ['a test binary has crashed (signal 6, SIGABRT: process abort signal)', 'make first'],
    ['src/c.rs - c::example (line 3)', "make first ARGS='src/c.rs'"],
  ]))
})

test('a selection of cargo tests fails unless one of them ran and passed', (t) => {
  const cwd = repository(t, {'a.rs': '#[test] fn passes() {} #[test] fn fails() { panic!() } #[test] #[ignore] fn slow() {}'})
  execFileSync('rustc', ['--test', 'a.rs'], {cwd})
  const statusOf = (args) => spawnSync(join(ROOT, 'tests/verify/require-tests'), ['./a', ...args.split(' ')], {cwd}).status
  assert.deepEqual(['passes', 'slow --include-ignored', 'slow', 'missing', 'passes fails'].map(statusOf), [0, 0, 1, 1, 101])
})

test('the 20 slowest tests of all steps are listed', (t) => {
  const lines = (step, seconds) => seconds.map((n) => `test ${step}::t${n} ... ok <${n}.040s>\n`).join('')
  const files = {
    Makefile: 'first second:\n\t$(STEP) cat $@.txt\n',
    'first.txt': lines('a', [9, 100, ...Array(20).fill(1)]),
    'second.txt': lines('b', [0, 20]),
  }
  const {output} = verify(t, '', {}, files)
  const slowest = ['100.0  first: a::t100', '20.0  second: b::t20', '9.0  first: a::t9', ...Array(17).fill('1.0  first: a::t1')]
  assert.deepEqual(/The slowest tests, in seconds:\n(.*?)\n\n/s.exec(output)[1].trim().split(/\n +/), slowest)
})

test('the command of a failure has the seeds of its run', (t) => {
  const {report} = verify(t, 'false', {SEED: '7', PROPTEST_RNG_SEED: '8'})
  assert.ok(report.endsWith('\n    make first SEED=7 PROPTEST_RNG_SEED=8\n'), report)
})

test('repeated steps go on after failures, which are counted by step and by test', (t) => {
  const files = {
    ...steps('echo >>runs; echo "run $(wc -l <runs)"; RUN=$(wc -l <runs) node_test a.test.mjs'),
    'a.test.mjs': `import assert from 'node:assert'\nimport test from 'node:test'
      test('once', () => assert(process.env.RUN !== '1'))\ntest('twice', () => assert(process.env.RUN === '3'))`,
  }
  const {cwd, status, output} = run(t, files, ['tests/verify/repeat', '3', 'first', 'second'], OWN_TARGET)
  assert.match(output, /^first +3 +2 +0\nsecond +3 +0 +0$/m)
  assert.match(output, /\n {2}2 of 3 runs: first: a.test.mjs: twice\n {4}make first .*\n {2}1 of 3 runs: first: a.test.mjs: once\n.*\n$/)
  assert.match(readFileSync(join(cwd, 'target/repeat/2/first.log'), 'utf8'), /^run 2$/m)
  assert.equal(status, 2)
})

test('what a repeated step needs runs once', (t) => {
  const {cwd, status} = run(t, steps('echo ran >>runs'), ['tests/verify/repeat', '2', 'second'], OWN_TARGET)
  assert.deepEqual([status, readFileSync(join(cwd, 'runs'), 'utf8')], [0, 'ran\n'])
})

test('a repeated step runs beside a busy process for each core, and Ctrl-C ends them all', async (t) => {
  const cwd = repository(t, steps('trap "exit 1" INT; echo ran >>runs; while :; do :; done'))
  const {pid} = spawn(join(ROOT, 'tests/verify/repeat'), ['2', 'first'], {cwd, env: {...ENV, ...OWN_TARGET}, stdio: 'ignore', detached: true})
  const cores = Number(execFileSync('nproc', {encoding: 'utf8'}))
  const isBusy = ({state, command}) => state === 'R' && command.includes('/repeat\0')
  try {
    await until('the step', () => existsSync(join(cwd, 'runs')))
    await until('busy cores', () => processesOf(pid).filter(isBusy).length >= cores)
  } finally {
    process.kill(-pid, 'SIGINT')
  }
  await until('all its processes to end', () => processesOf(pid).length === 0)
  assert.ok(!existsSync(join(cwd, 'target/repeat/2')))
})

/** The targets that a workflow or the steps of a release run besides `make verify`. */
const SEPARATE_TARGETS = ['arm64', 'macos', 'mutants', 'newest', 'providers', 'test-kubernetes', 'test-machine']

test('every test binary and every suite has a step of make verify, or a target of its own', () => {
  const {packages} = JSON.parse(execFileSync('cargo', ['metadata', '--no-deps', '--format-version', '1'], {cwd: ROOT}))
  const binaries = packages.flatMap(({targets}) => targets).filter(({kind}) => kind.includes('test'))
  const suites = readdirSync(join(ROOT, 'tests')).filter((name) => existsSync(join(ROOT, 'tests', name, 'run')))
  const make = (...targets) => execFileSync('make', ['--dry-run', ...targets], {cwd: ROOT, encoding: 'utf8', env: ENV})
  const commands = make(...SEPARATE_TARGETS, ...stepsOf('verify'))
  const expected = [...binaries.map(({name}) => `--test ${name} `), ...suites.map((name) => `tests/${name}/run`)]
  assert.deepEqual(expected.filter((text) => !commands.includes(text)), [])
})

test('make alone lists the everyday targets first, and the others by group', () => {
  const groups = execFileSync('make', {cwd: ROOT, encoding: 'utf8', env: ENV}).split('\n\n')
  const targets = groups.map((group) => group.match(/(?<=^ {2})\S+/gm))
  assert.deepEqual(targets[0], ['start', 'test', 'check', 'fix', 'golden'])

  const declared = /^\.PHONY: help (.*)/m.exec(readFileSync(join(ROOT, 'Makefile'), 'utf8'))[1].split(' ')
  assert.deepEqual(declared.filter((target) => !targets.flat().includes(target)), [])
})

/** The calls of the setup script that these targets cause. */
function setupsOf(...targets) {
  const commands = execFileSync('make', ['--dry-run', ...targets], {cwd: ROOT, encoding: 'utf8', env: ENV})
  return commands.match(/^tests\/verify\/setup.*/gm) ?? []
}

/** The steps that a target such as `verify` runs. */
function stepsOf(target) {
  const commands = execFileSync('make', ['--dry-run', target], {cwd: ROOT, encoding: 'utf8', env: ENV})
  return commands.match(/tests\/verify\/all (.*)/)[1].split(/ +/)
}

test('make golden installs the tools that generate the API reference and the manifests, without the full setup', () => {
  assert.deepEqual(setupsOf('golden'), ['tests/verify/setup linters', 'tests/verify/setup helm'])
})

test('make check and each of its steps install only the linters', () => {
  assert.deepEqual(setupsOf('IN_ORDER=1', ...stepsOf('check')), ['tests/verify/setup linters'])
  for (const step of ['check-pages', 'check-scripts', 'check-client', 'check-python']) {
    assert.deepEqual(setupsOf(step), ['tests/verify/setup linters'], step)
  }
})

test('each test that needs more than Rust runs the whole setup, once', () => {
  for (const target of ['verify', 'verify-core', 'test-released']) {
    assert.deepEqual(setupsOf('IN_ORDER=1', ...stepsOf(target)), ['tests/verify/setup'], target)
  }

  const needOnlyRust = ['test-unit', 'test-doc', 'test-leaks', 'test-builds', 'test-released-it']
  const tests = stepsOf('verify').filter((step) => step.startsWith('test-') && !needOnlyRust.includes(step))
  for (const target of [...tests, 'macos', 'arm64', 'client-model']) {
    assert.deepEqual(setupsOf(target), ['tests/verify/setup'], target)
  }
  assert.deepEqual(setupsOf('check-client', 'test-client'), ['tests/verify/setup'])
})

/** Runs a copy of the setup script on a machine whose installers only record their calls and fail. Returns what it has tried. */
function attemptsOfSetup(t, args, env = {}) {
  const scripts = ['setup', 'suite.sh', 'debian.sh'].map((name) => `tests/verify/${name}`)
  const locks = execFileSync('git', ['-c', 'safe.directory=*', 'ls-files', '*/package-lock.json', '*/requirements.txt'], {cwd: ROOT, encoding: 'utf8'})
  const cwd = repository(t, Object.fromEntries([
    ...scripts.map((script) => [script, readFileSync(join(ROOT, script))]),
    ...[...locks.trim().split('\n'), 'tests/h2spec/go.mod', 'clients/go/tools/go.mod', 'bin/calls'].map((file) => [file, '']),
  ]))

  const stub = (name, command) => writeFileSync(join(cwd, 'bin', name), `#!/bin/sh\n${command}\n`, {mode: 0o755})
  for (const name of ['apt-get', 'dpkg-query', 'go', 'micromamba', 'npm', 'python3', 'python3.13', 'shellcheck']) {
    stub(name, `echo "${name} $*" >>'${cwd}/bin/calls'; exit 1`)
  }
  // As root, the script would write a policy for services to /usr/sbin.
  stub('id', 'echo 1000')

  const PATH = `${cwd}/bin:${ENV.PATH}`
  const {stdout} = spawnSync('bash', [scripts[0], ...args], {cwd, encoding: 'utf8', env: {...ENV, ...OWN_TARGET, PATH, ...env}})
  return {calls: readFileSync(join(cwd, 'bin/calls'), 'utf8'), skips: stdout.match(/(?<=^SKIPPED ).*?(?=: )/gm).sort()}
}

const LINTERS = ['ShellCheck', ...['clients/python', 'clients/ts', 'tests/lint', 'tests/lint'].map((folder) => `the packages of ${folder}`)]
const GO_LINTERS = ['staticcheck', 'the modules of clients/go']

test('the setup of the linters installs nothing else, and no system package', (t) => {
  const {calls, skips} = attemptsOfSetup(t, ['linters'])
  assert.deepEqual(skips, [...LINTERS, ...GO_LINTERS].sort())
  assert.doesNotMatch(calls, /^(apt-get .*\binstall\b|dpkg-query|go .*h2spec|micromamba)/m)
})

test("the setup for CI includes the linters, Debian's packages and the packages of its suites", (t) => {
  const folders = ['clients/ts/tests/framework', 'clients/ts/tests/runtimes', 'examples/chat', 'tests/browser']
  const inBothLanguages = ['tests/guides']
  const packages = [...folders, ...inBothLanguages, ...inBothLanguages].map((folder) => `the packages of ${folder}`)

  const {skips} = attemptsOfSetup(t, [], {CORE_ONLY: '1'})
  assert.deepEqual(skips, [...LINTERS, ...GO_LINTERS, ...packages, "Debian's packages", 'h2spec'].sort())
})

function releasedSuitePasses(t, files, status) {
  const args = [join(ROOT, 'tests/released/verdict.py'), 'accepted', 'changelog', 'it', 'records', String(status)]
  return spawnSync('python3', args, {cwd: repository(t, files), env: ENV}).status === 0
}

test("a release's suite passes only if each of its failures is accepted, for a valid reason", (t) => {
  const passes = (records, status, {suite = 'it', reason = 'prose'} = {}) => {
    const accepted = `[[${suite}]]\ntests = ["a"]\nreason = "${reason}"\nexplanation = "It pins a text."\n`
    return releasedSuitePasses(t, {accepted, changelog: '', records}, status)
  }
  assert.ok(passes('', 0))
  assert.ok(passes('a\t--exact\ta\n', 101))
  assert.ok(!passes('a\nab\n', 101), 'another test has failed')
  assert.ok(!passes('', 101), 'the suite has not compiled')
  assert.ok(!passes('a\n', 139), 'the suite has crashed in an accepted test')
  assert.ok(!passes('a\n', 101, {suite: 'python'}), 'the entry is for another suite')
  assert.ok(!passes('a\n', 101, {reason: 'flaky'}), 'the reason does not count')
})

test("an announced failure must quote the next release's upgrade steps", (t) => {
  const changelog = [
    '# Changelog',
    '## 2.0.0',
    '### Before you upgrade',
    '- Remove `--old`\n  from your settings.',
    '### Fixed',
    '- A node starts.',
    '## 1.0.0',
    '### Before you upgrade',
    '- Save a backup.',
  ].join('\n\n')
  const passes = (announcement) => {
    const entry = '[[it]]\ntests = ["a"]\nreason = "announced"\nexplanation = "It passes `--old`."\n'
    const accepted = announcement === undefined ? entry : `${entry}announcement = "${announcement}"\n`
    return releasedSuitePasses(t, {accepted, changelog, records: 'a\n'}, 101)
  }
  assert.ok(passes('Remove `--old` from your settings'))
  assert.ok(!passes(undefined), 'the entry has no announcement')
  assert.ok(!passes(' '), 'the announcement is empty')
  assert.ok(!passes('Remove `--new`'), 'the changelog does not say that')
  assert.ok(!passes('A node starts'), 'that is no upgrade step')
  assert.ok(!passes('Save a backup'), 'that is a step of an earlier release')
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
