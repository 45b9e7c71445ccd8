import {expect, onTestFinished, test} from 'vitest'

import {createClient, type Client} from '../src/index.js'
import {startNode, until} from './support/cluster.js'

async function start(): Promise<Client> {
  const client = createClient({url: (await startNode('--auto-create')).url})
  onTestFinished(client.close)
  return client
}

async function valuesAfter(client: Client, after: string | undefined): Promise<unknown[]> {
  const values: unknown[] = []
  await client.subscribe('jobs', ({value}) => values.push(value), {from: {after: after as string}}).ready
  return values
}

test("a loop's cursor stays behind its unread messages, also after it has ended", async () => {
  const client = await start()
  await Promise.all([1, 2, 3].map((job) => client.publish('jobs', job)))
  const jobs = client.subscribe('jobs', {from: 'earliest'})
  await jobs.ready
  expect(await valuesAfter(client, jobs.cursor)).toEqual([1, 2, 3])

  for await (const {id} of jobs) {
    expect(jobs.cursor).toBe(id)
    break
  }
  expect(await valuesAfter(client, jobs.cursor)).toEqual([2, 3])
})

test("a handler's cursor stays before a value whose parts are still arriving", async () => {
  const client = await start()
  await client.publish('jobs', 'a', {headers: {'repl.part': '1/2'}})
  const jobs = client.subscribe('jobs', () => {}, {from: 'earliest'})
  await jobs.ready
  const {cursor} = jobs

  await client.publish('jobs', 'b', {headers: {'repl.part': '2/2'}})
  expect(await valuesAfter(client, cursor)).toEqual(['ab'])
})

test('a subscription that another handler ends has no cursor past the message that it missed', async () => {
  const client = await start()
  const first = client.subscribe('jobs', () => second.unsubscribe())
  const second = client.subscribe('jobs', () => {})
  await Promise.all([first.ready, second.ready])

  const {id} = await client.publish('jobs', 1)
  await until('the message', () => first.cursor === id)
  expect(await valuesAfter(client, second.cursor)).toEqual([1])
})
