// The scripts of deploy/publish, with a real registry, buildah, skopeo, helm and gh. There are stand-ins for GitHub's API, for the base image,
// and for the other architecture's binary, which is a text file that never runs. Only the first test has the real binary.
import assert from 'node:assert/strict'
import {spawnSync} from 'node:child_process'
import test, {after} from 'node:test'

import {until} from '../browser/support/until.js'
import {FOREIGN, IMAGE_ARCHIVE, VERSION, newProject, pushBaseImage, registry, setUp, sh} from './publish/project.js'

const missing = ['buildah', 'skopeo', 'docker-registry', 'gh', 'helm', 'openssl', 'python3'].filter((tool) => spawnSync('sh', ['-c', `command -v ${tool}`]).status !== 0)
const skip = missing.length > 0 && `needs ${missing.join(', ')}`
if (!skip) after(await setUp())

test('the published image has both architectures, and a node runs from it', {skip}, async (t) => {
  const project = await newProject(t)
  const packages = await project.build(VERSION, {edit: `cp "${IMAGE_ARCHIVE}" "$RELEASE/repl-${VERSION}-chart.tgz" .`})
  await project.publish(VERSION)
  await project.assertPublished(VERSION, packages)

  const image = `${registry.address}/${project.name}:${VERSION}`
  const {manifests} = JSON.parse(await sh(`skopeo inspect --raw docker://${image}`))
  assert.deepEqual(manifests.map(({platform}) => `${platform.os}/${platform.architecture}`), ['linux/amd64', 'linux/arm64'])

  const foreign = await sh(`container=$(podman create --quiet --pull always --arch ${FOREIGN} ${image})
    for file in /base /usr/local/bin/repl; do podman cp "$container:$file" - | tar --extract --to-stdout; done
    podman rm "$container" >/dev/null`)
  assert.equal(foreign, `first ${FOREIGN}\nstand-in for ${FOREIGN}\n`)

  // The host's network is the sandbox's.
  await sh(`podman rmi --all --force`)
  const container = (await sh(`podman run --detach --network host ${image} --insecure --auto-create --listen 127.0.0.1:17375`)).trim()
  t.after(() => sh(`podman rm --force --volumes --time 0 ${container}`))
  await until('the node is ready', async () => (await fetch('http://127.0.0.1:17375/readyz')).ok)
  await sh(`podman healthcheck run ${container}`)
  const repl = `podman exec --env REPL_SERVER=http://127.0.0.1:17375 ${container} repl`
  await sh(`${repl} pub news --text hello`)
  assert.equal(JSON.parse(await sh(`${repl} sub news --from earliest --exit-at-ready --output json`)).value, 'hello')
})

test('a second run changes nothing, even if the base image has moved and the tag was built again', {skip}, async (t) => {
  const project = await newProject(t)
  const packages = await project.build('1.0.0')
  await project.publish('1.0.0')
  const digest = await project.digestOf('1.0.0')

  await pushBaseImage('second')
  await project.build('1.0.0', {binary: 'another build'})
  await project.publish('1.0.0')

  assert.deepEqual(project.github.writes, [])
  assert.equal(await project.digestOf('latest'), digest)
  assert.equal(await project.digestOf('1.0.0'), digest)
  await project.assertPublished('1.0.0', packages)
})

test('each run continues where the last one failed, and nothing is public before it is complete', {skip}, async (t) => {
  const project = await newProject(t)
  const {github} = project
  const packages = await project.build('1.0.0')

  for (const [pattern, when] of [
    [/^POST .*releases$/, 'after'],
    [/^GET .*releases(\?|$)/, 'before'],
    [/^POST .*x86_64\.tar\.gz$/, 'before'],
    [/^DELETE /, 'after'],
    [/^POST .*arm64\.deb$/, 'after'],
  ]) {
    github.failOnce(pattern, when)
    await assert.rejects(project.publish('1.0.0'), /HTTP 502/)
    assert.deepEqual(github.releases.map(({draft}) => draft), [true])
  }

  await project.failInRegistry('1.0.0', {pattern: /^PUT .*manifests\/1\.0\.0$/, status: 403, code: 'DENIED'}, /denied/)
  assert.equal(await project.digestOf('1.0.0'), undefined)
  assert.equal(github.releases[0].draft, true)

  await project.failInRegistry('1.0.0', {pattern: /^PUT .*charts\/repl\/manifests\//, status: 403, code: 'DENIED'}, /denied/)
  assert.equal(github.releases[0].draft, true)

  github.failOnce(/^PATCH /, 'before')
  await assert.rejects(project.publish('1.0.0'), /HTTP 502/)
  const digest = await project.digestOf('1.0.0')
  assert.equal(await project.digestOf('latest'), undefined)

  await project.failInRegistry('1.0.0', {pattern: /^PUT .*manifests\/latest$/, status: 403, code: 'DENIED'}, /latest has not moved/)
  await project.publish('1.0.0')
  await project.assertPublished('1.0.0', packages)
  assert.equal(await project.digestOf('1.0.0'), digest)
  assert.equal(await project.digestOf('latest'), digest)
})

test('a version is never replaced with another build', {skip}, async (t) => {
  const project = await newProject(t)
  const {github} = project
  await project.build('1.0.0')
  await project.publish('1.0.0')
  const digest = await project.digestOf('1.0.0')
  github.runs[0].expired = true
  await project.build('1.0.0', {binary: 'another build'})

  await t.test('a file that differs stops the run before a missing one is uploaded', async () => {
    github.releases[0].assets = github.releases[0].assets.filter(({name}) => name.endsWith('-image.tar.gz'))
    await assert.rejects(project.publish('1.0.0'), /already has repl-1\.0\.0-linux-\w+-image\.tar\.gz with different content/)
    assert.deepEqual([...github.writes, ...registry.writes], [])
  })

  await t.test('the image stays, even if the release was deleted', async () => {
    github.releases = []
    await assert.rejects(project.publish('1.0.0'), new RegExp(`already has \\S+:1\\.0\\.0 with different content for ${FOREIGN}`))
    assert.deepEqual(registry.writes, [])
    assert.equal(github.releases[0].draft, true)
  })

  await t.test('an error of the registry is not taken for a missing version', async () => {
    for (const [status, code] of [[401, 'UNAUTHORIZED'], [403, 'DENIED'], [500, 'UNKNOWN']]) {
      await project.failInRegistry('1.0.0', {pattern: /^GET .*manifests\/1\.0\.0$/, status, code}, /cannot tell whether the registry has/)
      assert.deepEqual(registry.writes, [])
    }
  })

  assert.equal(await project.digestOf('1.0.0'), digest)
})

test('a chart is never replaced with another one', {skip}, async (t) => {
  const project = await newProject(t)
  const {github} = project
  await project.build('1.0.0')
  await project.publish('1.0.0')
  github.runs[0].expired = true
  github.releases = []
  await project.build('1.0.0', {edit: 'gzip </dev/null >>repl-1.0.0-chart.tgz'})

  await assert.rejects(project.publish('1.0.0'), /already has \S+\/charts\/repl:1\.0\.0 with different content/)
  assert.deepEqual(registry.writes, [])

  await project.failInRegistry('1.0.0', {pattern: /^GET .*charts\/repl\/manifests\//, status: 500, code: 'UNKNOWN'}, /cannot tell whether/)
  assert.deepEqual(registry.writes, [])
  assert.equal(github.releases[0].draft, true)
})

test('latest is the highest version that is not a pre-release', {skip}, async (t) => {
  const project = await newProject(t)
  project.github.addRelease({tag_name: 'v3.0.0', draft: true})

  for (const [version, latest] of [['1.9.0', '1.9.0'], ['1.10.0', '1.10.0'], ['1.9.1', '1.10.0'], ['2.0.0-rc.1', '1.10.0']]) {
    const packages = await project.build(version)
    await project.publish(version)
    await project.assertPublished(version, packages)
    assert.equal(project.github.latest, `v${latest}`)
    assert.equal(await project.digestOf('latest'), await project.digestOf(latest))
  }
})

test('nothing is published without the intact packages of exactly that tag', {skip}, async (t) => {
  const refusals = [
    ['a failed run', {run: {conclusion: 'failure'}}, /no successful run/],
    ['a run from before the tag was moved', {run: {head_sha: 'b'.repeat(40)}}, /no successful run/],
    ['a run of a pull request', {run: {event: 'pull_request'}}, /no successful run/],
    ['a run of another tag', {run: {head_branch: 'v1.0.0-rc.1'}}, /no successful run/],
    ['an expired artifact', {run: {expired: true}}, /have expired/],
    ['another version', {edit: 'for file in *; do mv "$file" "${file/1.0.0/0.9.0}"; done'}, /lack repl-1\.0\.0-/],
    ['a missing architecture', {edit: 'rm ./*aarch64*'}, /lack repl-1\.0\.0-linux-aarch64/],
    ['no source of glibc', {edit: 'rm ./*glibc*'}, /lack repl-1\.0\.0-glibc-source\.tar/],
    ['no chart', {edit: 'rm ./*chart*'}, /lack repl-1\.0\.0-chart\.tgz/],
    ['a name that GitHub changes', {edit: 'echo >repl~1'}, /would rename repl~1/],
    ['a damaged file', {damage: 'echo >>repl_1.0.0-1_amd64.deb'}, /don't match their checksums/],
    ['a file without a checksum', {damage: 'echo >extra'}, /extra has no checksum/],
  ]
  for (const [name, options, error] of refusals) {
    await t.test(name, async (t) => {
      const project = await newProject(t)
      await project.build('1.0.0', options)
      await assert.rejects(project.publish('1.0.0'), error)
      assert.deepEqual([...project.github.writes, ...registry.writes], [])
    })
  }

  await t.test('a tag that is missing or malformed', async (t) => {
    const project = await newProject(t)
    await assert.rejects(project.publish('1.0.0'), /cannot read the tag v1\.0\.0/)
    for (const version of ['1.0', '1.0.0" or "', '1.0.0/../main', '1.0.0\nv2.0.0']) {
      await assert.rejects(project.publish(version), /the tag must have the form/)
      assert.deepEqual(project.github.requests, [])
    }
  })
})
