import assert from 'node:assert/strict'
import test from 'node:test'

import {Document} from '../browser/support/document.js'
import {browse, skip} from '../browser/support/page.js'
import {skipWithout} from '../browser/support/proxy.js'
import {untilEqual} from '../browser/support/until.js'
import {TIMEOUT_MS as timeout, Workspace} from './support/workspace.js'

const guide = Document.of('docs/lists.md')
const FILES = {
  ...guide.codeBlocks('Create the project', 'sh', 'project'),
  ...guide.codeBlocks('Write the backend', 'sh', 'backend'),
  ...guide.codeBlocks('Write the page', 'sh', 'page'),
}
const RUN = guide.codeBlocks('Run it', 'sh', 'broker', 'backend')
const {clearHistory} = guide.codeBlocks('Removal', 'sh', 'clearHistory')
assert.deepEqual(guide.unusedBlocks(), [])

const missing = skip || process.env.NO_PACKAGES || skipWithout('openssl')

test('the forum works as pasted', {skip: missing, timeout}, async (t) => {
  const workspace = await Workspace.create(t)
  await workspace.runInTerminal(Object.values(FILES).join('')).waitForSuccess()
  await workspace.startBroker(`cd forum\n${RUN.broker}`)
  const url = await workspace.serve(`cd forum\n${RUN.backend}`)
  const ada = await browse(t, `${url}/?user=ada`)
  const bob = await browse(t, `${url}/?user=bob`)

  /** Reads a conversation's topic with the token that Bob gets for these names. */
  async function readHistory(conversation, subscribe) {
    const headers = {'Content-Type': 'application/json', 'X-User': 'bob'}
    const token = await (await fetch(`${url}/token`, {method: 'POST', headers, body: JSON.stringify({subscribe})})).text()
    return fetch(`${workspace.brokerUrl}/topics/conversation:${conversation}/messages`, {headers: {Authorization: `Bearer ${token}`}})
  }

  await t.test('older comments load, and a deletion reaches them', async () => {
    for (const page of [ada, bob]) {
      await shows(page, comments(31, 50))
      await loadOlder(page).click()
      await shows(page, comments(11, 50))
    }
    await remove(ada, 'Comment 11')
    await shows(bob, comments(12, 50))

    await loadOlder(bob).click()
    await shows(bob, [...comments(1, 10), ...comments(12, 50)])
    await loadOlder(bob).waitFor({state: 'detached'})
  })

  await t.test('a search finds comments that were not loaded, and applies to new ones', async () => {
    await ada.getByLabel('Search').fill('Comment 5')
    await shows(ada, ['Comment 5', 'Comment 50'])
    await send(bob, 'Hello')
    await send(bob, 'Comment 5 is rude')
    await shows(ada, ['Comment 5', 'Comment 50', 'Comment 5 is rude'])
  })

  await t.test('removed text stays in the history until the topic is deleted', async () => {
    const history = async () => (await readHistory('general', ['conversation:general'])).text()
    await remove(ada, 'Comment 5 is rude')
    await shows(ada, ['Comment 5', 'Comment 50'])
    assert.match(await history(), /rude/)

    await workspace.runInTerminal(`cd forum\nexport REPL_SERVER=${workspace.brokerUrl}\n${clearHistory}`).waitForSuccess()
    await send(bob, 'Comment 5 is fine')
    await shows(ada, ['Comment 5', 'Comment 50', 'Comment 5 is fine'])
    assert.deepEqual((await history()).match(/rude|fine/g), ['fine'])
  })

  await t.test('only members can read a conversation', async () => {
    for (const page of [ada, bob]) await page.getByLabel('Conversation').selectOption('staff')
    await send(ada, 'Private')
    await shows(ada, ['Private'])
    await bob.getByRole('alert').waitFor()
    // The broker doesn't reveal that a forbidden topic exists.
    assert.equal((await readHistory('staff', ['conversation:staff', 'conversation:*', '**'])).status, 404)
  })
})

function comments(first, last) {
  return Array.from({length: last - first + 1}, (_, n) => `Comment ${first + n}`)
}

function shows(page, texts) {
  return untilEqual('the comments', () => page.locator('li span').allTextContents(), texts)
}

function loadOlder(page) {
  return page.getByRole('button', {name: 'Load older'})
}

function remove(page, text) {
  return page.getByRole('listitem').filter({hasText: text}).getByRole('button').click()
}

/** Returns when React has reset the form, which would erase the next comment. */
async function send(page, text) {
  const input = page.getByLabel('Comment')
  await input.fill(text)
  await input.press('Enter')
  await untilEqual('an empty form', () => input.inputValue(), '')
}
