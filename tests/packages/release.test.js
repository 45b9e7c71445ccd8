// The files that `make packages` writes.
import assert from 'node:assert/strict'
import {existsSync, readdirSync} from 'node:fs'
import {machine} from 'node:os'
import {dirname, join} from 'node:path'
import test from 'node:test'

import {Document} from '../browser/support/document.js'
import {testInstallers} from './installers.js'
import {ROOT, checkClient, checkBinary, checkPythonClient, makePackages, newClone, newFolder, newProject, read, serve, sh} from './support.js'

const {NO_DPKG, NO_GROFF, NO_PYTHON} = process.env
const {version} = JSON.parse(read(ROOT, 'package.json'))
const ARCHIVE = `repl-${version}-linux-${machine()}.tar.gz`
const IMAGE = `repl-${version}-linux-${machine()}-image.tar.gz`
const CHART = `repl-${version}-chart.tgz`
const CLIENT = `repl-broker-client-${version}.tgz`
const WHEEL = `repl_broker-${version}-py3-none-any.whl`

const release = makePackages(ROOT)
const prefix = join(unpack(ARCHIVE), ARCHIVE.replace('.tar.gz', ''))

test('every file has its checksum', () => {
  const files = readdirSync(release).filter((file) => file !== 'SHA256SUMS')
  assert.deepEqual(files.filter((file) => !/\.deb$|^repl.broker.cli-/.test(file)).sort(), [CHART, IMAGE, ARCHIVE, CLIENT, ...(NO_PYTHON ? [] : [WHEEL])])
  assert.deepEqual(sh(release, 'sha256sum --check SHA256SUMS').match(/^[^:\n]+/gm).sort(), files.sort())
})

test('the commands of docs/install.md install a binary that can publish and deliver a message', async (t) => {
  const HOME = newFolder()
  sh(release, Document.of('docs/install.md').codeBlocks('Packages', 'sh', 'install').install, {HOME})
  const binary = join(HOME, '.local/bin/repl')
  checkBinary(binary, await serve(t, binary))
})

test('every command has a man page with all words of its help', {skip: NO_GROFF}, () => {
  /** @param {string} text */
  const words = (text) => text.toLowerCase().match(/[\w'\\-]+/g).join(' ')
  const commands = [['repl']]
  for (const command of commands) {
    const help = sh(prefix, `bin/${command.join(' ')} --help`)
    const groff = `groff -k -man -ww -Tutf8 -P-cbu -rLL=2000n share/man/man1/${command.join('-')}.1`
    assert.equal(sh(prefix, `${groff} -z 2>&1`), '', 'no warnings')
    assert.ok(words(sh(prefix, groff)).includes(words(help.replace('Usage:', 'SYNOPSIS'))), command.join(' '))
    const names = /^Commands:\n(.+\n)+/m.exec(help)?.[0].match(/(?<=^ {2})(?!help )\S+/gm) ?? []
    commands.push(...names.map((name) => [...command, name]))
  }
  assert.match(read(prefix, 'share/man/man1/repl-cluster-remove.1'), /^\.TP\n\\fB\\-\\-force\\fR\nRemove/m)
})

test('bash completes a command, and zsh and fish have their scripts', () => {
  const complete = 'COMP_WORDS=(repl clu) COMP_CWORD=1; _repl repl clu repl; echo "${COMPREPLY[@]}"'
  assert.equal(sh(prefix, `. share/bash-completion/completions/repl; ${complete}`), 'cluster\n')
  assert.match(read(prefix, 'share/zsh/site-functions/_repl'), /^#compdef repl\n/)
  assert.match(read(prefix, 'share/fish/vendor_completions.d/repl.fish'), /^complete -c repl /m)
})

test('the service of the Debian package can publish and deliver a message', {skip: NO_DPKG}, async (t) => {
  const root = newFolder()
  sh(release, `dpkg-deb --raw-extract *.deb ${root}`)
  sh(root, 'md5sum --check DEBIAN/md5sums; for script in postinst prerm postrm; do sh -n DEBIAN/$script; done')
  sh(root, 'ls usr/share/{doc/repl/{copyright,THIRD-PARTY.txt},man/man1/repl.1.gz,zsh/vendor-completions/_repl}')
  assert.doesNotMatch(sh(release, 'dpkg-deb --contents *.deb'), /^(?!.rw.r-.r-. root\/root )./m)
  assert.equal(read(root, 'DEBIAN/conffiles'), '/etc/repl/repl.toml\n')

  const isStatic = !sh(root, 'readelf --dynamic usr/bin/repl').includes('libc.so')
  assert.equal(/^Depends: .*libc6/m.test(read(root, 'DEBIAN/control')), !isStatic)
  assert.equal(read(root, 'usr/share/doc/repl/copyright').includes('LGPL-2.1-or-later: glibc'), isStatic)

  const unit = read(root, 'usr/lib/systemd/system/repl.service')
  assert.match(read(root, 'DEBIAN/postinst'), new RegExp(`useradd .* ${/^User=(.*)/m.exec(unit)[1]}\n`))
  const start = /^ExecStart=(.*)/m.exec(unit)[1].replaceAll(' /', ` ${root}/`)
  checkBinary(`${root}/usr/bin/repl`, await serve(t, `${root}/usr/bin/${start}`))
})

test('the build context of the image has everything that its Dockerfile copies', () => {
  const context = unpack(IMAGE)
  const dockerfile = read(context, 'Dockerfile')
  assert.ok(dockerfile.includes(read(ROOT, 'deploy/docker/Dockerfile').split('\nFROM ').at(-1)))
  assert.doesNotMatch(dockerfile, /^RUN /m)
  const copied = new Set()
  for (const line of dockerfile.match(/(?<=^COPY ).*/gm)) {
    const paths = line.split(' ').filter((word) => !word.startsWith('--'))
    const destination = paths.pop()
    for (const path of paths) assert.ok(line.includes('--from') ? copied.has(path) : existsSync(join(context, path)), line)
    copied.add(destination)
  }
  assert.equal(sh(context, './repl --version'), `repl ${version}\n`)
})

test("the client's tarball installs offline, and receives a message", () => {
  const project = newProject()
  sh(project, `npm install --offline --no-audit ${join(release, CLIENT)}`)
  checkClient(project)
})

test("no link in the client's tarball leads to a missing file", () => {
  const folder = join(unpack(CLIENT), 'package')
  assert.match(read(folder, 'README.md'), /\]\(\S+docs\/install\.md#install-the-client\)/)
  for (const page of readdirSync(folder, {recursive: true}).filter((file) => file.endsWith('.md'))) {
    const prose = read(folder, page).replace(/```[^]*?```/g, '')
    for (const [, path] of prose.matchAll(/\]\(([^):#]+)[#)]/g)) {
      assert.ok(existsSync(join(folder, dirname(page), path)), `${page}: ${path}`)
    }
  }
})

test('the wheel installs a Python client that receives a message', {skip: NO_PYTHON}, () => {
  checkPythonClient(`pip install ${join(release, WHEEL)}`)
})

test('the packages of a static binary declare the licence of glibc', {skip: NO_PYTHON}, () => {
  const isStatic = !sh(prefix, 'readelf --dynamic bin/repl').includes('libc.so')
  const expected = isStatic ? 'Apache-2.0 AND LGPL-2.1-or-later' : 'Apache-2.0'
  const manifest = sh(release, `tar -xOf repl-broker-cli-linux-${process.arch}-${version}.tgz package/package.json`)
  assert.equal(JSON.parse(manifest).license, expected)
  const metadata = sh(newFolder(), `python3 -m zipfile -e ${release}/repl_broker_cli-*${machine()}.whl .; cat */METADATA`)
  assert.ok(metadata.includes(`License-Expression: ${expected}\n`), metadata)
  assert.ok(sh(release, `tar -xOf ${IMAGE} ./Dockerfile`).includes(`image.licenses="${expected}"`))
})

test("a pre-release's Debian package has a tilde in its version, but not in its file name, where GitHub would replace it", {skip: NO_DPKG}, () => {
  const folder = newFolder()
  sh(ROOT, `deploy/debian/pack ${prefix} 1.0.0-rc.1 '' ${folder} amd64`, {DPKG_DEB_COMPRESSOR_LEVEL: '0'})
  assert.equal(sh(folder, 'dpkg-deb --field repl_1.0.0-rc.1-1_amd64.deb Version'), '1.0.0~rc.1-1\n')
})

testInstallers(release)

test('every package names the repository of Cargo.toml', {skip: NO_DPKG}, () => {
  const url = 'https://example.org/owner/repl'
  const clone = newClone()
  sh(clone, `sed -i 's|^repository = .*|repository = "${url}"|' Cargo.toml`)
  const named = makePackages(clone)
  assert.equal(sh(named, 'dpkg-deb --field *.deb Homepage'), `${url}\n`)
  assert.ok(sh(named, `tar -xOf ${IMAGE} ./Dockerfile`).includes(`image.source="${url}"`))
  assert.equal(JSON.parse(sh(named, `tar -xOf ${CLIENT} package/package.json`)).repository.url, `git+${url}.git`)
  assert.ok(sh(named, `tar -xOf ${CLIENT} package/README.md`).includes(`](${url}/blob/HEAD/docs/presence.md)`))
  assert.match(sh(named, `tar -xOf ${CLIENT} package/manual/docs/presence.md`), /^# /)
  assert.ok(sh(named, `tar -xOf repl-broker-cli-${version}.tgz package/build.txt`).includes(`--git ${url} repl`))
})

/**
 * Unpacks a file of the release, and returns where.
 *
 * @param {string} file
 */
function unpack(file) {
  const folder = newFolder()
  sh(folder, `tar -xf ${join(release, file)}`)
  return folder
}
