// The console behind a proxy that sends each request to the next node.

import assert from 'node:assert/strict'
import test from 'node:test'

import {Broker, freePorts} from './support/broker.js'
import {checkAccessibility, issuer, open, press, signIn, takePicture, TIME_ZONE} from './support/console.js'
import {skip} from './support/page.js'
import {skipWithout, startProxy} from './support/proxy.js'
import {untilEqual} from './support/until.js'

/** A name that means something in HTML, in a path and in a query. */
const ODD_USER = '<b>bob</b>+1&topic=a?#%'

test('behind a proxy, the console shows the whole cluster', {skip: skip || skipWithout('haproxy')}, async (t) => {
  const {flags, token} = issuer(t)
  const seed = await Broker.start(t, '--bootstrap', ...flags)
  const joiner = () => Broker.start(t, '--join', seed.peer, ...flags)
  const nodes = [seed, await joiner(), await joiner()]
  const backend = {Authorization: `Bearer ${token('backend', '--manage', '**', '--publish', '**')}`}
  // With a key, a publish outlasts a change of leader.
  const keyed = (key) => ({...backend, 'Idempotency-Key': key})
  for (const name of ['orders:7', 'orders:8']) await seed.send('POST', '/topics', {name}, backend)
  async function subscribe(node, user, query, allowed) {
    const response = await fetch(`${node.url}/sse?${query}`, {headers: {Authorization: `Bearer ${token(user, '--subscribe', allowed)}`}})
    // It fails when the node is killed.
    response.text().catch(() => {})
    return response.status
  }
  assert.equal(await subscribe(nodes[1], 'ada', 'topic=orders:8', 'orders:7'), 403)
  await subscribe(nodes[0], 'ada', 'match=orders:*', 'orders:7')
  await subscribe(nodes[1], ODD_USER, 'topic=orders:7', '**')
  await subscribe(nodes[2], 'chen', 'match=orders:*', '**')
  const sent = await seed.publish('orders:7', {value: 1}, keyed('sent'))
  const withheld = await seed.publish('orders:8', {value: 2}, keyed('withheld'))

  const operator = token('olga', '--admin', '--subscribe', 'orders:7')
  const page = await open(t, await roundRobin(t, nodes), '#/topics')
  await signIn(page, operator)
  const follow = (name) => page.getByRole('link', {name, exact: true}).click()
  const shows = (selector, texts) => untilEqual(selector, () => page.locator(selector).allTextContents(), texts)
  const lists = (...users) => shows('tbody th a', users)
  async function lookUp(question) {
    for (const name of ['user', 'message', 'topic']) await page.locator(`input[name=${name}]`).fill(question[name] ?? '')
    await press(page, 'Look up')
  }

  await t.test("a topic's streams are counted on all nodes, or the count names its node", async () => {
    const node = (await page.locator('#source:not(:empty)').textContent()).toLowerCase()
    await shows('[data-label=Streams]', ['3', `${node === 'node 3' ? 1 : 0}on ${node}`])
  })

  await t.test('the streams of all nodes are listed, and filtered by node, topic and user', async () => {
    await follow('Streams')
    await lists('ada', ODD_USER, 'chen')
    await page.getByRole('button', {name: 'Node 1'}).click()
    await lists('ada')
    await page.getByRole('button', {name: 'All nodes'}).click()
    await page.getByLabel('Filter by topic').fill('orders:8')
    await lists('chen')
    await page.getByLabel('Filter by topic').clear()
    await page.getByLabel('Filter by user').fill(ODD_USER)
    await lists(ODD_USER)
  })

  await t.test("a user's name stays text, and leads to their history", async () => {
    await follow(ODD_USER)
    await shows('.user h2, .history small, .history .badge', [ODD_USER, 'Node 2', 'opened'])
  })

  await t.test('the search has the history and the verdict of the API, in local time', async () => {
    await lookUp({user: ' ada ', message: sent.id})
    await page.locator('.verdict.ok', {hasText: 'Sent: '}).waitFor()
    await lookUp({user: 'ada', message: withheld.id})
    await page.locator('.verdict.critical', {hasText: /^Not sent: .*Fix: Add the topic .*Evidence: .*orders:/}).waitFor()
    await page.reload()
    const {history} = await seed.send('GET', '/users/ada', undefined, {Authorization: `Bearer ${operator}`})
    await shows('.history .badge', ['opened', 'refused'])
    const refusal = await page.locator('.history li').last().textContent()
    const time = new Date(history[0].time).toLocaleTimeString('en-GB', {timeZone: TIME_ZONE})
    assert.ok(refusal.includes(time) && refusal.endsWith(history[0].text), refusal)
    await takePicture(page, 'user', 'light', '.verdict.critical')
    await checkAccessibility(page, 'a verdict')
  })

  await t.test('a wrong id gets its cause, and not the last verdict', async () => {
    await lookUp({user: 'ada', message: 'yesterday'})
    await page.getByRole('search').getByRole('alert').getByText(/message/).waitFor()
    assert.ok(await page.locator('.verdict').isHidden())
  })

  await t.test('a revocation appears by itself', async () => {
    await lookUp({user: 'ada'})
    await press(page, 'Revoke ada')
    await press(page, 'Revoke')
    await press(page, 'Close')
    await page.locator('.user', {hasText: /not connected.*revoked/}).waitFor()
    await shows('.history .badge', ['ended', 'opened', 'refused'])
  })

  await t.test("a node that doesn't answer is named", async () => {
    await nodes[2].kill()
    await lookUp({user: 'chen', topic: 'orders:7'})
    await page.locator('.verdict.warning', {hasText: /Unknown: .*Evidence: .*node 3/i}).waitFor()
    assert.doesNotMatch(await page.locator('.user').textContent(), /connected/)
    await follow('Streams')
    await page.getByText("Node 3 didn't answer, so its streams are missing.").waitFor()
    await lists(ODD_USER)
    await follow('Topics')
    await page.getByRole('row', {name: /orders:7.*on node [12]/}).waitFor()
    await follow('orders:7')
    // The page's own stream has a pattern, and counts too.
    await page.getByText('live', {exact: true}).waitFor()
    await seed.publish('orders:7', {value: 3}, keyed('last'))
    await shows('.tile:last-child dd > *', ['2', 'on reachable nodes'])
  })
})

async function roundRobin(t, nodes) {
  const port = await freePorts()
  const configuration = `defaults
    mode http
    option redispatch 1
  listen repl
    bind 127.0.0.1:${port}
    balance roundrobin
    ${nodes.map((node, n) => `server node${n} 127.0.0.1:${node.port}\n`).join('')}`
  return {url: await startProxy(t, 'haproxy', configuration, port)}
}
