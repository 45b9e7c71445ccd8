// The code blocks of the guide to identity providers.
import assert from 'node:assert/strict'

import {Document} from '../browser/support/document.js'

const guide = Document.of('docs/identity-providers.md')
const NAMES = ['Amazon Cognito', 'Auth0', 'Better Auth', 'Clerk', 'Firebase', 'Keycloak', 'Supabase']

/** The page, which imports a provider's `token` function from `./token.js`. */
export const {page: PAGE} = guide.codeBlocks('Write the page', 'ts', 'page')

/** Each provider's `settings` and `token` module, by its name. */
export const PROVIDERS = Object.fromEntries(
  NAMES.map((name) => [name, {...guide.codeBlocks(name, 'toml', 'settings'), ...guide.codeBlocks(name, 'ts', 'token')}]),
)

assert.deepEqual(guide.unusedBlocks(), [])
