// Ends the streams of a user by revoking their tokens. Closing them is not enough: clients reconnect.

import {request, session} from './api.js'
import {button} from './components.js'
import {dialog, field, input} from './form.js'

/** A button for this user, or for any. @param {string} [user] @param {() => Promise<void>} [onSuccess] */
export function revokeButton(user, onSuccess) {
  return button(user ? 'Revoke…' : 'Revoke a user…', () => revoke(user, onSuccess), {'aria-label': user && `Revoke ${user}`})
}

function revoke(user, onSuccess) {
  const subject = input({required: true, value: user})
  dialog({
    title: "Revoke a user's tokens",
    // Tickets are short-lived read credentials, for clients that can't send a token.
    text: 'All nodes close the streams of this user, and reject their current tokens and tickets. Tokens issued later are valid, so first make your backend stop issuing tokens to this user.',
    fields: [field('User', subject, 'The subject of their tokens.')],
    submitLabel: 'Revoke',
    isDanger: true,
    successMessage: 'Revoked.',
    async action() {
      if (await isAuthDisabled()) throw new Error('This node does not require tokens, so there are none to revoke.')
      await request('POST', '/revocations', {body: JSON.stringify({subject: subject.value})})
      await onSuccess?.()
    },
  })
}

/** A page without a token may be signed in by a cookie, so it tries an admin route without credentials. */
async function isAuthDisabled() {
  return !session.token && fetch(`${session.url}/streams?limit=1`, {credentials: 'omit', cache: 'no-store'}).then(({ok}) => ok, () => false)
}
