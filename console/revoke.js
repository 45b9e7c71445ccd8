// Ends the streams of a user by revoking their tokens. Closing them is not enough: clients reconnect.

import {request, session} from './api.js'
import {button} from './components.js'
import {dialog, field, input, nameIn} from './form.js'
import {plural} from './format.js'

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
    async action() {
      if (await isAuthDisabled()) throw new Error('This node does not require tokens, so there are none to revoke.')
      const name = nameIn(subject)
      // The revocation ends the streams, so they are counted first. It must happen even if they can't be.
      const streams = await request('GET', `/cluster/streams?${new URLSearchParams({user: name})}`).catch(() => undefined)
      await request('POST', '/revocations', JSON.stringify({subject: name}))
      await onSuccess?.()
      return `Revoked. ${streamsText(streams)}`
    },
  })
}

/** @param {{streams: object[], next?: string, unanswered: number[]}} [page] The user's streams. @returns {string} */
function streamsText(page) {
  if (!page) return "The user's streams could not be counted."
  const {streams, next, unanswered} = page
  const isComplete = !next && unanswered.length === 0
  if (streams.length > 0) return `The user had ${isComplete ? '' : 'at least '}${plural(streams.length, 'open stream')}.`
  return isComplete ? 'The user had no open streams. If you expected some, check the name.' : 'The user had no open streams on the nodes that answered.'
}

/** A page without a token may be signed in by a cookie, so it tries an admin route without credentials. */
async function isAuthDisabled() {
  return !session.token && fetch(`${session.url}/streams?limit=1`, {credentials: 'omit', cache: 'no-store'}).then(({ok}) => ok, () => false)
}
