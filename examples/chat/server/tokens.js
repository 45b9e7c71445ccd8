import {SignJWT, jwtVerify} from 'jose'

import {signToken} from '../../../clients/ts/dist/server/index.js'

/** Tells a session apart from a token for the broker, which is signed with the same secret. */
const SESSION_AUDIENCE = 'chat-session'

/** Signs tokens for the broker, and signs and verifies session cookies. */
export class Tokens {
  #secret

  /** @param {string} secret */
  constructor(secret) {
    this.#secret = new TextEncoder().encode(secret)
  }

  /** @param {import('../../../clients/ts/dist/server/index.js').TokenOptions} options */
  forBroker(options) {
    return signToken(this.#secret, options)
  }

  /** @param {string} user @param {number} seconds How long the session lasts. */
  forSession(user, seconds) {
    return new SignJWT()
      .setProtectedHeader({alg: 'HS256'})
      .setSubject(user)
      .setAudience(SESSION_AUDIENCE)
      .setIssuedAt()
      .setExpirationTime(`${seconds}s`)
      .sign(this.#secret)
  }

  /** Returns the user of a valid session, and otherwise `undefined`. @param {string} session */
  async userOf(session) {
    const options = {algorithms: ['HS256'], audience: SESSION_AUDIENCE}
    const verified = await jwtVerify(session, this.#secret, options).catch(() => undefined)
    return verified?.payload.sub
  }
}
