import assert from 'node:assert/strict'
import {join} from 'node:path'
import test from 'node:test'

import {Broker, REPL_BINARY, leaderOf, threeVoters} from '../browser/support/broker.js'
import {until, untilEqual} from '../browser/support/until.js'
import {ROOT, checkBinary, makePackages, newFolder, newProject, serve, sh} from '../packages/support.js'

const ARM64 = process.env.REPL_CROSS_PROGRAM

const machineOf = (file) => /Machine: +(.*)/.exec(sh(ROOT, `readelf --file-header ${file}`, {LC_ALL: 'C'}))[1]

test('nodes of both architectures form a cluster, and hold the same data whichever leads', async (t) => {
  assert.notEqual(machineOf(ARM64), machineOf(REPL_BINARY))
  const nodes = []
  for (const program of [REPL_BINARY, ARM64, REPL_BINARY]) {
    const node = await Broker.prepare(t, '--auto-create', ...(nodes.length > 0 ? ['--join', nodes[0].peer] : ['--bootstrap']))
    node.program = program
    await node.run()
    nodes.push(node)
  }
  await threeVoters(nodes[0])

  const values = []
  const publishAt = async (node) => {
    values.push({text: `Grüße ${values.length}`, number: -values.length / 4 - 1})
    await node.publish('news', {value: values.at(-1)})
  }
  for (const id of [2, 1]) {
    const leader = nodes[id - 1]
    await until(`node ${id} leads`, async () => {
      await leader.clusterCommand('transfer-leader', String(id)).catch(() => {})
      return (await leaderOf(nodes)) === leader
    })
    for (const node of nodes) await publishAt(node)
    await leader.kill()
    await publishAt(nodes[2])
    await leader.run()
  }
  for (const node of nodes) {
    await untilEqual('all messages', async () => (await node.get('/topics/news/messages')).messages.map(({value}) => value), values)
  }
  await nodes[1].clusterCommand('verify')
})

test('a release has every package for ARM64, too', async (t) => {
  const release = makePackages(ROOT, `CROSS_PROGRAM=${ARM64}`)

  await t.test('npm takes the program of its architecture', async (t) => {
    const install = (flags) => {
      const project = newProject()
      sh(project, `npm install --offline --save-optional ${flags} ${release}/repl-broker-cli-*.tgz`)
      return sh(project, 'realpath node_modules/@repl-broker/cli-linux-*/repl').trim()
    }
    assert.equal(machineOf(install('')), machineOf(REPL_BINARY))
    const binary = install('--cpu arm64 --libc musl')
    assert.equal(machineOf(binary), 'AArch64')
    checkBinary(binary, await serve(t, binary))
  })

  for (const platform of ['manylinux2014_aarch64', 'musllinux_1_1_aarch64']) {
    await t.test(`pip takes it for ${platform}, where it needs no library`, () => {
      const target = newFolder()
      sh(release, `"$PIP" install --no-index --find-links . --only-binary :all: --platform ${platform} --target ${target} repl-broker-cli`)
      assert.equal(machineOf(join(target, 'bin/repl')), 'AArch64')
      assert.doesNotMatch(sh(target, 'readelf --dynamic --program-headers bin/repl'), /NEEDED|INTERP/)
      assert.match(sh(target, 'bin/repl --version'), /^repl /)
    })
  }

  await t.test('the archive, the image and the Debian package have it', () => {
    const root = newFolder()
    assert.equal(sh(release, 'dpkg-deb --field *_arm64.deb Architecture'), 'arm64\n')
    sh(release, `dpkg-deb --extract *_arm64.deb ${root}; for file in *-aarch64*.tar.gz; do tar -xf $file -C ${root}; done`)
    for (const file of ['usr/bin/repl', 'repl', 'repl-*-aarch64/bin/repl']) assert.equal(machineOf(join(root, file)), 'AArch64')
  })
})
