import assert from 'node:assert/strict'
import {once} from 'node:events'
import {createServer, request} from 'node:http'
import test from 'node:test'

import {Document} from '../browser/support/document.js'
import {until, untilEqual} from '../browser/support/until.js'
import {Cluster} from './support/cluster.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const GUIDE = Document.of('docs/backends.md')
const {broker} = GUIDE.codeBlocks('Start a broker', 'sh', 'broker')
const {libraries, subscriber, publisher, program} = GUIDE.codeBlocks('Java', 'sh', 'libraries', 'subscriber', 'publisher', 'program')

const skip = process.env.NO_JAVA || process.env.NO_JARS

/** These programs are too short-lived for optimised code to pay for its compilation. */
const QUICK_JVM = "export JAVA_TOOL_OPTIONS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dstdout.encoding=UTF-8'\n"

/** Compiles the subscriber for the Java of Android's build tools, and checks it and the SSE library against Android's API. */
const CHECK_FOR_ANDROID = `
mkdir -p android/target/classes && cp "$PROJECTS/../pom.xml" android
javac --release 17 --class-path 'lib/*' -d android/target/classes Auth.java Subscriber.java
jar --extract --file lib/okhttp-eventsource-*.jar --dir android/target/classes
mvn --batch-mode --file android animal-sniffer:check`

test('the recipe for Java', {skip, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  const run = (commands) => workspace.runInTerminal(QUICK_JVM + commands)
  const cluster = await Cluster.start(workspace, broker)
  await run(libraries + subscriber + publisher).waitForSuccess()

  await t.test('publishes a greeting, and prints it', async () => {
    const news = run(program)
    await news.waitForOutput('"value":"Hello from Java"')
    await news.close()
  })

  await t.test('has a subscriber that uses nothing that Android lacks', () => run(CHECK_FOR_ANDROID).waitForSuccess())

  await t.test('reports a gap, and delivers each message once through a lost response, a killed leader and revoked tokens', async (t) => {
    const leader = await cluster.leader()
    const followers = cluster.nodes.filter((node) => node !== leader)
    const send = (...args) => cluster.request(followers[0], ...args)
    const offerToken = async (user) => run(`echo ${await cluster.sign(`--subject ${user} --subscribe numbers`)} >new && mv new token`).waitForSuccess()

    const seen = await send('POST', '/topics/numbers', {value: 'seen'})
    await send('POST', '/topics/numbers', {value: 'missed'})
    for (const maxMessages of [0, 100_000]) await send('PATCH', '/topics/numbers', {retention: {maxMessages}})

    // The subscriber gets no token for its first node, so it too goes on to the leader.
    const proxy = await startLossyProxy(t, leader)
    const urls = [proxy, leader, ...followers].map(({url}) => url)
    const java = run(`cp "$PROJECTS/jvm/Failover.java" . && java --class-path 'lib/*' Failover.java ${urls} ${seen.id}`)
    const printed = (word) => java.output.match(new RegExp(`(?<=^${word} ).*(?=\n)`, 'gm')) ?? []
    const progress = async () => {
      const count = printed('published').length + 3
      await until(`${count} messages`, () => printed('message').length >= count).catch((error) => assert.fail(`${error}\n${java.output}`))
    }
    await java.waitForOutput('NoSuchFileException')
    await offerToken('ada')
    await progress()
    assert.ok(proxy.lostResponses > 0)

    const fetches = printed('fetching').length
    await leader.terminal.close()
    await progress()
    assert.equal(printed('fetching').length, fetches, 'a valid token is kept')

    await offerToken('bob')
    for (const subject of ['ada', 'backend']) await send('POST', '/revocations', {subject})
    await progress()
    assert.equal(printed('fetching').length, fetches + 1)

    await run('touch stop').waitForSuccess()
    await untilEqual('two rejections', () => printed('rejected').map((json) => JSON.parse(json).code), ['topic-not-found', 'forbidden'])
    const ids = printed('published')
    await untilEqual('all messages', () => printed('message').map((line) => line.split(' ')[0]), ids)
    const values = printed('message').map((line) => JSON.parse(line.replace(/^\S+/, '')).value)
    const last = [null, {at: '1970-01-01T00:00:01.500Z', due: '2027-01-31', note: null}, 'Grüße '.repeat(7_000)]
    assert.deepEqual(values, [...ids.slice(last.length).map((_, n) => n + 1), ...last])
    assert.deepEqual(printed('gap').map((json) => JSON.parse(json).topics), [['numbers']])

    await run('rm stop').waitForSuccess()
    await java.waitForSuccess()
  })
})

/** Starts a proxy that passes each request on to a node, and answers 502 once the node has responded. */
async function startLossyProxy(t, node) {
  const proxy = {url: '', lostResponses: 0}
  const server = createServer((incoming, response) => {
    const fail = () => response.headersSent || response.writeHead(502).end()
    const forwarded = request(node.url + incoming.url, {method: incoming.method, headers: incoming.headers}, (answer) => {
      if (answer.statusCode === 201) proxy.lostResponses++
      answer.destroy()
      fail()
    })
    incoming.pipe(forwarded.on('error', fail))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close().closeAllConnections())
  proxy.url = `http://127.0.0.1:${server.address().port}`
  return proxy
}
