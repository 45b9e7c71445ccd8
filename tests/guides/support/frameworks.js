import assert from 'node:assert/strict'

import {Document} from '../../browser/support/document.js'
import {browse} from '../../browser/support/page.js'

/** The directories of Composer's projects that are empty in ours, and so not in Git. */
const DIRECTORIES = {
  Laravel: '{app,bootstrap/cache,public,resources/views,routes,storage}',
  Symfony: '{src/Controller,templates}',
}

/** Names for the blocks of the guides that show sessions. */
const SESSION_BLOCKS = {Django: ['route', 'settings', 'startWithSessions'], Laravel: ['route', 'startWithSessions']}

/** The guides that use the outbox, and so need PostgreSQL. */
export const WITH_OUTBOX = ['Django', 'FastAPI']

/** The guides whose framework has a server of its own: SvelteKit and Nuxt. */
export const WITH_SERVER = ['Svelte', 'Vue']

/**
 * All blocks of a guide.
 *
 * @param {string} name The framework.
 * @param {string[]} last Names for the blocks of “Run it”.
 * @returns {Record<string, string>}
 */
export function commandsOf(name, ...last) {
  const guide = Document.of(`docs/frameworks/${name.toLowerCase()}.md`)
  const commands = {
    ...guide.codeBlocks('Create a database', 'sh', ...(WITH_OUTBOX.includes(name) ? ['database'] : [])),
    ...guide.codeBlocks('Start a broker', 'sh', 'start'),
    ...guide.codeBlocks('Create the project', 'sh', 'create'),
    ...guide.codeBlocks('Write the server', 'sh', ...(WITH_SERVER.includes(name) ? ['server'] : [])),
    ...guide.codeBlocks('Write the page', 'sh', 'write'),
    ...guide.codeBlocks('Run it', 'sh', ...last),
    ...guide.codeBlocks('Sign in with the session', 'sh', ...(SESSION_BLOCKS[name] ?? [])),
  }
  assert.deepEqual(guide.unusedBlocks(), [])
  return commands
}

/** Signs in, in a browser context of its own, and returns the page once it is live. */
export async function signIn(t, url, name, context) {
  const page = await browse(t, url, context)
  await page.getByLabel('Name').fill(name)
  await page.getByRole('button', {name: 'Sign in'}).click()
  await page.getByRole('status').getByText('live').waitFor()
  return page
}

/**
 * Replaces Composer's commands with a copy of a project in projects/, so that the tests don't need Packagist.
 *
 * @param {string} name The framework.
 * @param {string} commands
 */
export function withoutComposer(name, commands) {
  const copy = `cp -r "$PROJECTS/${name.toLowerCase()}" live; mkdir -p live/${DIRECTORIES[name]}`
  return commands.replace(/^composer create-project .* live$/m, copy).replace(/^composer require .*/m, '')
}
